// Package cleaner runs retention and compaction on the logs of a node, and finds what blocks them.
//
// Cleaner deletes nothing by time while the wall clock cannot be trusted. Monitor looks for hanging transactions and
// for logs whose retention cannot proceed, which the node reports as problems.
package cleaner
