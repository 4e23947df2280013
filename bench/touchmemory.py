"""touchmemory.py: use a third of the free memory once and give it back, so that the page cache of the next load gets pages that are ready.

A virtual machine's host takes free memory away and gives it back page by page when it is used again, which then is what every broker's page cache is measured at.
The pages that were freed last are used first.
"""
import mmap

with open("/proc/meminfo") as f:
    free = next(int(line.split()[1]) << 10 for line in f if line.startswith("MemFree:"))
mmap.mmap(-1, free // 3, flags=mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS | mmap.MAP_POPULATE).close()
