package vfs

import "path/filepath"

// Volatile is an FS of which some directories may not outlive a container or a reboot.
type Volatile interface {
	// DescribeVolatility is like the function of that name, for a directory that exists.
	DescribeVolatility(dir string) string
}

// DescribeVolatility says where a directory is if its files do not outlive a container or a reboot, and otherwise
// returns "". For a directory that does not exist, it describes where that would be created.
func DescribeVolatility(fsys FS, dir string) string {
	volatile, ok := fsys.(Volatile)
	if !ok {
		return ""
	}
	for filepath.Dir(dir) != dir {
		if _, err := fsys.Stat(dir); !isNotExist(err) {
			break
		}
		dir = filepath.Dir(dir)
	}
	return volatile.DescribeVolatility(dir)
}
