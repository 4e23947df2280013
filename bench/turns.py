"""turns.py FILE: per workload the medians of two builds, and the ratio of the second to the first with its spread, from the lines of bench/turns."""
import json
import statistics
import sys
from collections import defaultdict

FIGURES = {"sync64": ("rec_s", 1), "sync1": ("p50_ms", -1), "mixed": ("rec_s", 1), "batch10": ("mb_s", 1), "fetch": ("mb_s", 1)}  # -1: less is better

runs = defaultdict(lambda: defaultdict(list))
with open(sys.argv[1]) as f:
    for line in f:
        run = json.loads(line)
        if run["workload"] == "restart":
            runs["restart"][run["which"]].append(run["figure"])
            continue
        name, sign = FIGURES[run["workload"]]
        runs[run["workload"]][run["which"]].append(run["result"][name] ** sign)
        if "p99_ms" in run["result"]:
            runs[run["workload"] + " p99"][run["which"]].append(1 / run["result"]["p99_ms"])
print("how much faster the new build is (more than 1), median [least to most] of the rounds")
for workload, build in runs.items():
    each = [new / old for old, new in zip(build["old"], build["new"])]
    ratio = statistics.median(build["new"]) / statistics.median(build["old"])
    print(f"{workload:10} {ratio:.2f}x of the medians; by round {statistics.median(each):.2f}x [{min(each):.2f} to {max(each):.2f}], {len(each)} rounds")
