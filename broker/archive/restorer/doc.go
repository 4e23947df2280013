// Package restorer runs restores from an archive on a node: that of a whole new cluster, and those of single topics.
//
// Package restore plans a restore and fills one log. This package decides which logs this node fills, checks that they
// fit on its disk, and commits the takeover when all replicas are filled.
package restorer
