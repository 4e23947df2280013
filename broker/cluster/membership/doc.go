// Package membership makes a node a member of its cluster, and keeps it one.
//
// Manager bootstraps a cluster or joins one, chooses the voters of the controller quorum, and hands the node's roles
// over before a shutdown. Registrar registers the process as a broker. Each registration raises the leader epoch of
// every partition that the broker leads, so that one (epoch, offset) never has two contents. Lease holds the proof that
// no other node has been elected for those partitions, and runs the controller that grants leases. Heartbeater
// exchanges with the other nodes what is not in the metadata: durable positions, full disks, clocks and stop notices.
package membership
