package main

import "regexp"

// Features that chronik lacks or implements differently.
const (
	autoCreatedAtOnce = "the test requests deleted topics with auto-creation: chronik returns them created, while " +
		"Kafka first returns LEADER_NOT_AVAILABLE"
	noLogDirs = "a node has one log directory, so a replica cannot move to another"
)

// knownDifferences are searched in order.
var knownDifferences = []reason{
	{"kafka-go", regexp.MustCompile(`^TestConn/test_delete_topics`), autoCreatedAtOnce},
	{
		"kafka-go", regexp.MustCompile(`/consumer_group_rebalance$`),
		"passes alone in 9 s, but exceeds its 30 s on a busy machine, on Kafka too in half of the runs",
	},
	{"kafka-python", regexp.MustCompile(`alter_replica_log_dirs`), noLogDirs},
}

// clusterDifferences explain tests that fail on any cluster of several nodes.
var clusterDifferences = []reason{
	{
		"kafka-go",
		regexp.MustCompile(
			`^TestConn/(test_list_brokers|the_connection_advertises_the_broker_that_it_is_connected_to)$|^TestDialer`),
		"the test expects one node, which has the only replica",
	},
	{"kafka-go",
		regexp.MustCompile(
			`^TestConn/(test_fetch_and_commit_offset|test_heartbeat_once_group_has_been_created|` +
				`test_list_groups|test_sync_group|test_leave_group)`),
		"the test sends group requests to the topic's leader instead of the group coordinator"},
	{
		"kafka-go", regexp.MustCompile(`^TestErrorCannotConnect`),
		"the test expects port 9093 to be unused, but the second node listens there",
	},
	{
		"kafka-go", regexp.MustCompile(`^TestClientCreatePartitions$`),
		"the test gives new partitions one replica, and the topic has three",
	},
	{
		"java", regexp.MustCompile(`^client-compat$`), "its limit of 10 s includes JVM startup, which is too short " +
			"for three nodes on a busy machine; it passes alone",
	},
	{
		"kafka-python", regexp.MustCompile(`::test_create_partitions$`),
		"the test gives new partitions one replica, and the topic has three",
	},
}
