// Package clusterplan implements `chronik recover`: one plan for all nodes of a cluster, and its application. The same
// code works on stopped directories (Directories) and through running nodes (Agent), because the planner and the
// coordinator reach a node only by requests.
//
// The planner repeats what an operator does with `doctor`: it diagnoses the nodes together, gives each its next step,
// and diagnoses them again. A node runs its steps on overlays of its directory, so planning changes nothing. The
// decisions are those of packages clusterdoctor, quorum and repair.
//
// The planner then counts the copies of each partition that may lose records by those decisions. The nodes describe
// their replicas and what the archive offers, and package inventory counts what is kept and lost.
//
// An application has these phases:
//
//  1. The nodes that take part close their brokers. They start again by themselves if the coordinator falls silent.
//  2. The coordinator plans again, and ends unless that plan has the approved steps and loses no more.
//  3. Each node stores its repair plans in repairs/, the decider first. From then on it does not start until it knows
//     the decision, however long that takes.
//  4. The decider stores the decision, which is the commit. The others copy it from the coordinator or from any node.
//  5. Each node applies its repair plans and starts. A startup continues this phase.
//  6. The coordinator makes the unclean elections whose loss the plan has stated, and waits until the cluster serves.
//     It counts the copies again before each election.
//  7. The nodes abort hanging transactions, give share groups a state, and continue the backup.
//
// The nodes store the last two phases as a follow-up. If no command waits for them, Agent.Run coordinates them.
package clusterplan
