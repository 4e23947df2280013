// Package mirror implements the link to another cluster, the source: Apache Kafka 3.1 or later, or chronik. The link
// copies batches with their offsets, leader epochs and producer IDs, so clients can continue on either side.
//
// # Who does what
//
// The metadata holds the link and the state of each topic (metadata.Link, metadata.TopicMirror). Everything else is
// derived again after a restart or a failover.
//
//   - The leader of a partition fetches it from the source (feed.go), forwards the writes of clients (forward.go),
//     and after a promotion writes its records back or watches the source for other writes (write_back.go).
//   - The coordinator of a group copies its offsets, and decides when it may move (groups.go).
//   - The active controller copies topics, settings, ACLs and quotas (settings.go, access.go).
//   - The node that receives an operation gathers reports from all nodes (report.go), and commits the result (start.go,
//     promote.go, revert.go).
//
// The decisions are functions without I/O: excerpt.go, lag.go, other_writes.go, barrier.go, settings_plan.go and
// assess.go.
//
// # Guarantees
//
// The link never truncates a log or deletes a topic. It moves a log start only to follow the source's, and only after
// it has confirmed that the source still has the last batch that was copied. A partition that cannot follow is stopped
// and stays readable.
//
// A write is either forwarded or appended here, never both. A promotion first commits the state Holding, in which
// writes wait. It commits the takeover only after every node has applied that state and finished its forwards, and
// only if the hold has not been rolled back in the meantime.
//
// # Locks
//
// tracked.mu guards one partition, and may be held while the partition's log is queried. The callbacks of clients run
// without it. All other mutexes are leaves.
package mirror
