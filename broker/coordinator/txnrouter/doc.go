// Package txnrouter runs the group and transaction coordinators on a node, and connects them to the other nodes.
//
// Coordinators loads and unloads the partitions of the internal topics as their leadership moves, and stores their
// records in the partition logs. Router sends AddPartitionsToTxn to the coordinator of a transaction and the markers to
// the leaders of its partitions, on this node or another. It also hands out producer IDs, and aborts transactions that
// no coordinator will ever end.
//
// The lock of the producer IDs is held across a proposal and the round of the reconciler that follows it, so it comes
// before every lock of package node.
package txnrouter
