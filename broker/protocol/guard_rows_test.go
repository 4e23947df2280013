package protocol

import (
	"cmp"
	"encoding/json"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"chronik.dev/chronik/broker/api/operation"
	"chronik.dev/chronik/broker/coordinator/share"
	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/broker/metadata/acl"
	"chronik.dev/chronik/broker/storage/batch"
)

// aclTable returns the rights that each request needs. Those of Kafka's APIs are the ones that Apache Kafka checks in
// KafkaApis, ControllerApis and their helpers.
func aclTable() []aclRow {
	return slices.Concat(recordRows(), metadataRows(), offsetRows(), groupRows(), shareRows(), transactionRows(),
		topicRows(), configRows(), securityRows(), clusterRows(), operationRows())
}

func needs(all ...need) []need { return all }

func produceInTransaction(s *aclScene, q *kmsg.ProduceRequest) {
	q.Acks = -1
	q.TransactionID = new(s.names[acl.TransactionalID])
	q.Topics[0].Partitions[0].Records = buildBatch(batch.None, batch.FlagTransactional, s.producer.ID,
		s.producer.Epoch, 0, "a")
}

func recordRows() []aclRow {
	return []aclRow{
		{
			key: kmsg.Produce, needs: needs(onTopic(acl.Write)), changes: true, prepare: withTopic,
			edit: editing(func(s *aclScene, q *kmsg.ProduceRequest) {
				*q = *produceTo(q.Version, s.names[acl.Topic], s.topicID, 0, -1, batchOf("a"))
			}),
		},
		{
			key: kmsg.Produce, form: "in a transaction", needs: needs(onTxnID(acl.Write), onTopic(acl.Write)),
			changes: true, prepare: withTransaction, edit: editing(produceInTransaction),
		},
		{
			key: kmsg.Fetch, needs: needs(onTopic(acl.Read)), prepare: withTopic,
			edit: editing(func(s *aclScene, q *kmsg.FetchRequest) {
				*q = *fetchFrom(q.Version, s.names[acl.Topic], s.topicID, 0, 0)
			}),
		},
		{key: kmsg.ListOffsets, needs: needs(onTopic(acl.Describe)), prepare: withTopic},
		{
			key: kmsg.OffsetForLeaderEpoch, needs: needs(onTopic(acl.Describe).or(onCluster(acl.ClusterAction))),
			prepare: withTopic,
		},
		{
			key: kmsg.DeleteRecords, needs: needs(onTopic(acl.Delete)), changes: true, prepare: withTopic,
			edit: editing(func(_ *aclScene, q *kmsg.DeleteRecordsRequest) { q.Topics[0].Partitions[0].Offset = 1 }),
		},
		{key: kmsg.DescribeProducers, needs: needs(onTopic(acl.Read)), prepare: withTopic},
	}
}

func metadataRows() []aclRow {
	describe := needs(onTopic(acl.Describe))
	return []aclRow{
		{
			key: kmsg.Metadata, needs: describe, prepare: withTopic,
			edit: editing(func(_ *aclScene, q *kmsg.MetadataRequest) { q.Topics[0].TopicID = [16]byte{} }),
		},
		{
			key: kmsg.Metadata, form: "by ID", since: 12, needs: describe, prepare: withTopic,
			edit: editing(func(_ *aclScene, q *kmsg.MetadataRequest) { q.Topics[0].Topic = nil }),
		},
		{
			key: kmsg.Metadata, form: "of all topics", needs: describe, lists: acl.Topic, prepare: withTopic,
			edit: editing(func(_ *aclScene, q *kmsg.MetadataRequest) { q.Topics = nil }),
		},
		{
			key: kmsg.Metadata, form: "with creation", changes: true,
			needs: needs(onTopic(acl.Describe), onTopic(acl.Create).or(onCluster(acl.Create))),
			edit:  editing(func(_ *aclScene, q *kmsg.MetadataRequest) { q.AllowAutoTopicCreation = true }),
		},
		{key: kmsg.DescribeTopicPartitions, needs: describe, prepare: withTopic},
		{
			key: kmsg.DescribeTopicPartitions, form: "of all topics", needs: describe, lists: acl.Topic,
			prepare: withTopic,
			edit:    editing(func(_ *aclScene, q *kmsg.DescribeTopicPartitionsRequest) { q.Topics = nil }),
		},
		{key: kmsg.FindCoordinator, needs: needs(onGroup(acl.Describe)), edit: findCoordinatorOf(0, acl.Group)},
		{
			key: kmsg.FindCoordinator, form: "of a transaction", since: 1, needs: needs(onTxnID(acl.Describe)),
			edit: findCoordinatorOf(1, acl.TransactionalID),
		},
		// These need no right.
		{key: kmsg.DescribeCluster},
		{key: kmsg.ApiVersions},
		{key: kmsg.SASLHandshake},
		{key: kmsg.SASLAuthenticate},
	}
}

func findCoordinatorOf(kind int8, resource acl.Resource) func(*aclScene, kmsg.Request) {
	return editing(func(s *aclScene, q *kmsg.FindCoordinatorRequest) {
		q.CoordinatorType = kind
		q.CoordinatorKey = s.names[resource]
		q.CoordinatorKeys = []string{s.names[resource]}
	})
}

func offsetRows() []aclRow {
	return []aclRow{
		{key: kmsg.OffsetCommit, needs: needs(onGroup(acl.Read), onTopic(acl.Read)), changes: true, prepare: withTopic},
		{key: kmsg.OffsetFetch, needs: needs(onGroup(acl.Describe), onTopic(acl.Describe)), prepare: withOffset},
		{
			// Version 10 has no names of topics.
			key: kmsg.OffsetFetch, form: "of all topics", since: 2, before: 10, needs: needs(onTopic(acl.Describe)),
			also: onGroup(acl.Describe), lists: acl.Topic, prepare: withOffset,
			edit: editing(func(_ *aclScene, q *kmsg.OffsetFetchRequest) {
				q.Topics = nil
				q.Groups[0].Topics = nil
			}),
		},
		{
			key: kmsg.OffsetDelete, needs: needs(onGroup(acl.Delete), onTopic(acl.Read)), changes: true,
			prepare: withOffset,
		},
	}
}

func groupRows() []aclRow {
	read := needs(onGroup(acl.Read))
	return []aclRow{
		// From version 4 on, the first response only assigns a member ID.
		{key: kmsg.JoinGroup, before: 4, needs: read, changes: true, edit: editing(offerProtocol)},
		{key: kmsg.JoinGroup, since: 4, needs: read, edit: editing(offerProtocol)},
		{key: kmsg.SyncGroup, needs: read, changes: true, prepare: withClassicMember},
		{key: kmsg.Heartbeat, needs: read, prepare: withClassicMember},
		{key: kmsg.LeaveGroup, needs: read, changes: true, prepare: withClassicMember},
		{key: kmsg.DescribeGroups, needs: needs(onGroup(acl.Describe)), prepare: withClassicMember},
		{
			key: kmsg.ListGroups, needs: needs(onGroup(acl.Describe).or(onCluster(acl.Describe))), lists: acl.Group,
			prepare: withClassicMember,
		},
		{key: kmsg.DeleteGroups, needs: needs(onGroup(acl.Delete)), changes: true, prepare: withOffset},
		{
			key: kmsg.ConsumerGroupHeartbeat, needs: needs(onGroup(acl.Read), onTopic(acl.Describe)), changes: true,
			prepare: withTopic, edit: editing(joinAsConsumer),
		},
		{
			key: kmsg.ConsumerGroupDescribe, needs: needs(onGroup(acl.Describe), onTopic(acl.Describe)),
			prepare: withConsumerMember,
		},
	}
}

func offerProtocol(_ *aclScene, q *kmsg.JoinGroupRequest) {
	q.Protocols = []kmsg.JoinGroupRequestProtocol{{Name: "range", Metadata: []byte{1}}}
}

func joinAsConsumer(_ *aclScene, q *kmsg.ConsumerGroupHeartbeatRequest) {
	q.MemberID = "member"
	q.Topics = []kmsg.ConsumerGroupHeartbeatRequestTopic{}
}

func shareRows() []aclRow {
	read := needs(onGroup(acl.Read), onTopic(acl.Read))
	describe := needs(onGroup(acl.Describe), onTopic(acl.Describe))
	return []aclRow{
		{
			key: kmsg.ShareGroupHeartbeat, needs: needs(onGroup(acl.Read), onTopic(acl.Describe)), changes: true,
			prepare: withShareGroup,
		},
		{key: kmsg.ShareGroupDescribe, needs: describe, prepare: withShareMember},
		{
			key: kmsg.ShareFetch, needs: read, changes: true, prepare: withShareGroup,
			edit: editing(func(_ *aclScene, q *kmsg.ShareFetchRequest) {
				q.MaxWaitMillis = 100
				q.MaxRecords = 1
				q.MaxBytes = 1 << 20
			}),
		},
		{
			key: kmsg.ShareAcknowledge, needs: read, changes: true, prepare: withAcquiredRecord,
			edit: editing(func(s *aclScene, q *kmsg.ShareAcknowledgeRequest) {
				q.ShareSessionEpoch = s.shareEpoch
				q.Topics[0].Partitions[0].AcknowledgementBatches =
					[]kmsg.ShareAcknowledgeRequestTopicPartitionAcknowledgementBatch{
						{AcknowledgeTypes: []int8{share.Accept}},
					}
			}),
		},
		{key: kmsg.DescribeShareGroupOffsets, needs: describe, prepare: withShareGroup},
		{
			key: kmsg.DescribeShareGroupOffsets, form: "of all topics", needs: needs(onTopic(acl.Describe)),
			also: onGroup(acl.Describe), lists: acl.Topic, prepare: withShareGroup,
			edit: editing(func(_ *aclScene, q *kmsg.DescribeShareGroupOffsetsRequest) { q.Groups[0].Topics = nil }),
		},
		{
			key: kmsg.AlterShareGroupOffsets, needs: read, changes: true,
			prepare: func(s *aclScene) {
				withShareGroup(s)
				// The right on the group is enough to write its record, even if every topic is denied.
				s.ignoredLog = metadata.OffsetsTopic
			},
			edit: editing(func(_ *aclScene, q *kmsg.AlterShareGroupOffsetsRequest) {
				q.Topics[0].Partitions[0].StartOffset = 1
			}),
		},
		{
			key: kmsg.DeleteShareGroupOffsets, needs: needs(onGroup(acl.Delete), onTopic(acl.Read)), changes: true,
			prepare: withShareGroup,
		},
	}
}

func transactionRows() []aclRow {
	write := onTxnID(acl.Write)
	return []aclRow{
		{key: kmsg.InitProducerID, needs: needs(write), changes: true},
		{
			key: kmsg.InitProducerID, form: "without a transactional ID",
			needs: needs(onCluster(acl.IdempotentWrite).or(onTopic(acl.Write))),
			edit:  editing(func(_ *aclScene, q *kmsg.InitProducerIDRequest) { q.TransactionalID = nil }),
		},
		{
			key: kmsg.AddPartitionsToTxn, before: 4, needs: needs(write, onTopic(acl.Write)), changes: true,
			prepare: withProducer,
		},
		{
			key: kmsg.AddPartitionsToTxn, since: 4, needs: needs(onCluster(acl.ClusterAction)), changes: true,
			prepare: withProducer,
		},
		{key: kmsg.AddOffsetsToTxn, needs: needs(write, onGroup(acl.Read)), changes: true, prepare: withProducer},
		{
			key: kmsg.TxnOffsetCommit, needs: needs(write, onGroup(acl.Read), onTopic(acl.Read)), changes: true,
			prepare: withTransaction,
		},
		{key: kmsg.EndTxn, needs: needs(write), changes: true, prepare: withTransaction},
		{
			key: kmsg.WriteTxnMarkers, needs: needs(onCluster(acl.ClusterAction).or(onCluster(acl.Alter))),
			changes: true, prepare: withOpenRecord,
		},
		{key: kmsg.DescribeTransactions, needs: needs(onTxnID(acl.Describe)), prepare: withTransaction},
		{
			key: kmsg.DescribeTransactions, form: "for its topics", needs: needs(onTopic(acl.Describe)),
			also: onTxnID(acl.Describe), lists: acl.Topic, prepare: withTransaction,
		},
		{
			key: kmsg.ListTransactions, needs: needs(onTxnID(acl.Describe)), lists: acl.TransactionalID,
			prepare: withTransaction,
		},
	}
}

func topicRows() []aclRow {
	deleteAny := onCluster(acl.Delete)
	return []aclRow{
		{
			key: kmsg.CreateTopics, needs: needs(onTopic(acl.Create).or(onCluster(acl.Create))), changes: true,
			edit: editing(func(s *aclScene, q *kmsg.CreateTopicsRequest) {
				q.Topics = createOne(s.names[acl.Topic], 1, 1).Topics
			}),
		},
		{
			key: kmsg.DeleteTopics, needs: needs(onTopic(acl.Describe).or(deleteAny),
				onTopic(acl.Delete).or(deleteAny)),
			changes: true, prepare: withTopic,
			edit: editing(func(_ *aclScene, q *kmsg.DeleteTopicsRequest) { q.Topics[0].TopicID = [16]byte{} }),
		},
		{
			key: kmsg.DeleteTopics, form: "by ID", since: 6, needs: needs(onTopic(acl.Delete).or(deleteAny)),
			changes: true, prepare: withTopic,
			edit: editing(func(_ *aclScene, q *kmsg.DeleteTopicsRequest) { q.Topics[0].Topic = nil }),
		},
		{
			key: kmsg.CreatePartitions, needs: needs(onTopic(acl.Alter)), changes: true, prepare: withTopic,
			edit: editing(func(_ *aclScene, q *kmsg.CreatePartitionsRequest) { q.Topics[0].Count = 2 }),
		},
	}
}

// configRows has the three APIs for each kind of resource.
func configRows() (rows []aclRow) {
	for _, c := range []struct {
		kind       kmsg.ConfigResourceType
		resource   acl.Resource
		name       string // if it is not that of the scene's resource
		key, value string
		changes    bool
	}{
		{kmsg.ConfigResourceTypeTopic, acl.Topic, "", "retention.ms", "-1", true},
		{kmsg.ConfigResourceTypeGroupConfig, acl.Group, "", "consumer.session.timeout.ms", "50000", true},
		{kmsg.ConfigResourceTypeBroker, acl.Cluster, "1", "message.max.bytes", "2000000", true},
		{kmsg.ConfigResourceTypeBrokerLogger, acl.Cluster, "1", "root", "INFO", false},
		{kmsg.ConfigResourceTypeClientMetrics, acl.Cluster, "m", "interval.ms", "1000", false},
	} {
		edit := func(s *aclScene, req kmsg.Request) {
			name := cmp.Or(c.name, s.names[c.resource])
			switch q := req.(type) {
			case *kmsg.DescribeConfigsRequest:
				q.Resources = []kmsg.DescribeConfigsRequestResource{{ResourceType: c.kind, ResourceName: name}}
			case *kmsg.AlterConfigsRequest:
				q.Resources = []kmsg.AlterConfigsRequestResource{{
					ResourceType: c.kind, ResourceName: name,
					Configs: []kmsg.AlterConfigsRequestResourceConfig{{Name: c.key, Value: &c.value}},
				}}
			case *kmsg.IncrementalAlterConfigsRequest:
				q.Resources = []kmsg.IncrementalAlterConfigsRequestResource{{
					ResourceType: c.kind, ResourceName: name,
					Configs: []kmsg.IncrementalAlterConfigsRequestResourceConfig{{Name: c.key, Value: &c.value}},
				}}
			}
		}
		for _, key := range []kmsg.Key{kmsg.DescribeConfigs, kmsg.AlterConfigs, kmsg.IncrementalAlterConfigs} {
			row := aclRow{key: key, form: c.kind.String(), needs: needs(need{{acl.DescribeConfigs, c.resource}}),
				edit: edit}
			if key != kmsg.DescribeConfigs {
				row.needs = needs(need{{acl.AlterConfigs, c.resource}})
				row.changes = c.changes
			}
			if c.resource == acl.Topic {
				row.prepare = withTopic
			}
			rows = append(rows, row)
		}
	}
	return rows
}

// securityRows use the name of the scene's group for a new user.
func securityRows() []aclRow {
	alter, describe := needs(onCluster(acl.Alter)), needs(onCluster(acl.Describe))
	sample := func(_ *aclScene, req kmsg.Request) {
		fillSecurityRequest(req)
		fillQuotaRequest(req)
	}
	return []aclRow{
		{key: kmsg.DescribeACLs, needs: describe, edit: sample},
		{
			key: kmsg.CreateACLs, needs: alter, changes: true,
			edit: editing(func(s *aclScene, q *kmsg.CreateACLsRequest) {
				fillSecurityRequest(q)
				q.Creations[0].Principal = "User:" + s.names[acl.Group]
			}),
		},
		{
			key: kmsg.DeleteACLs, needs: alter, changes: true, edit: sample,
			prepare: func(s *aclScene) { s.mustSend(sampleRequest(int16(kmsg.CreateACLs), 3, s.topicID)) },
		},
		{key: kmsg.DescribeClientQuotas, needs: needs(onCluster(acl.DescribeConfigs)), edit: sample},
		{
			key: kmsg.AlterClientQuotas, needs: needs(onCluster(acl.AlterConfigs)), changes: true,
			edit: editing(func(s *aclScene, q *kmsg.AlterClientQuotasRequest) {
				q.Entries = alterQuota("user="+s.names[acl.Group], "producer_byte_rate", 1e9).Entries
			}),
		},
		{key: kmsg.DescribeUserSCRAMCredentials, needs: describe},
		{
			key: kmsg.AlterUserSCRAMCredentials, needs: alter, changes: true,
			edit: editing(func(_ *aclScene, q *kmsg.AlterUserSCRAMCredentialsRequest) {
				fillSecurityRequest(q)
				q.Deletions = nil
			}),
		},
	}
}

func clusterRows() []aclRow {
	alter, describe := needs(onCluster(acl.Alter)), needs(onCluster(acl.Describe))
	rows := []aclRow{
		{key: kmsg.AlterReplicaLogDirs, needs: alter, prepare: withTopic},
		// The top-level error code came with version 3.
		{key: kmsg.DescribeLogDirs, before: 3, needs: describe, lists: acl.Topic, prepare: withTopic},
		{key: kmsg.DescribeLogDirs, since: 3, needs: describe, prepare: withTopic},
		{key: kmsg.ElectLeaders, needs: alter, prepare: withTopic},
		{key: kmsg.AlterPartitionAssignments, needs: alter, prepare: withTopic},
		{key: kmsg.ListPartitionReassignments, needs: describe},
		{key: kmsg.DescribeQuorum, needs: describe},
		{key: kmsg.UpdateFeatures, needs: alter, edit: func(_ *aclScene, q kmsg.Request) { fillClusterRequest(q) }},
		{key: kmsg.UnregisterBroker, needs: alter},
		{key: kmsg.ListConfigResources, needs: needs(onCluster(acl.DescribeConfigs))},
		// The remaining APIs belong to disabled features.
		{key: kmsg.AddRaftVoter, needs: alter},
		{key: kmsg.RemoveRaftVoter, needs: alter},
	}
	for _, key := range []kmsg.Key{
		kmsg.InitializeShareGroupState, kmsg.ReadShareGroupState, kmsg.WriteShareGroupState, kmsg.DeleteShareGroupState,
		kmsg.ReadShareGroupStateSummary,
	} {
		rows = append(rows, aclRow{key: key, needs: needs(onCluster(acl.ClusterAction))})
	}
	// Kafka reports that these features are disabled before it authorizes.
	for _, key := range []kmsg.Key{
		kmsg.CreateDelegationToken, kmsg.RenewDelegationToken, kmsg.ExpireDelegationToken,
		kmsg.DescribeDelegationToken, kmsg.StreamsGroupHeartbeat, kmsg.StreamsGroupDescribe,
	} {
		rows = append(rows, aclRow{key: key})
	}
	return rows
}

// operationRows covers chronik's private API.
func operationRows() (rows []aclRow) {
	add := func(name string, apply bool, n need) {
		row := aclRow{key: operation.Key, form: name, needs: needs(n)}
		if apply {
			row.form += ", applied"
		}
		row.edit = editing(func(_ *aclScene, q *operation.Request) {
			q.Name = name
			q.Apply = apply
			q.Arguments = []byte("{}")
		})
		rows = append(rows, row)
	}
	for _, apply := range []bool{false, true} {
		for _, name := range []string{
			operation.MirrorStatus, operation.ShareRecords, operation.WatchedGroups, operation.ListClients,
			operation.ForecastDisk,
		} {
			add(name, apply, onCluster(acl.Describe))
		}
		for _, name := range []string{
			operation.TakeOver, operation.CheckArchive, operation.SkipArchive, operation.ResumeDeletion,
			operation.PlanProgress,
			operation.ListDeleted, operation.UndeleteTopic, operation.UndeleteGroup, operation.PurgeTopic,
			operation.RestoreTopic, operation.CheckRoom, operation.RestoreStatus, operation.FinishRestore,
			operation.CancelRestore, operation.StartMirror, operation.VerifyMirror, operation.PromoteMirror,
			operation.RevertMirror, operation.StopMirror, operation.ListDeletedRecords, operation.UndeleteRecords,
			operation.DiscardHistory, operation.CarryGroups,
		} {
			add(name, apply, onCluster(acl.Alter))
		}
	}
	mayDelete := onTopic(acl.Delete).or(onCluster(acl.Delete))
	return append(rows,
		previewRow("", operation.Delete, false, mayDelete),
		previewRow(" of a trim", operation.Trim, false, mayDelete.or(onTopic(acl.AlterConfigs))),
		previewRow(", applied", operation.Delete, true, onCluster(acl.Alter)),
		previewRow(" of a node", operation.RemoveNode, false, onCluster(acl.Alter)))
}

func previewRow(form string, action operation.Action, apply bool, n need) aclRow {
	return aclRow{
		key: operation.Key, form: operation.PreviewDeletion + form, needs: needs(n), prepare: withTopic,
		edit: editing(func(s *aclScene, q *operation.Request) {
			topics := operation.Topics{Names: []string{s.names[acl.Topic]}}
			q.Name = operation.PreviewDeletion
			q.Apply = apply
			q.Arguments, _ = json.Marshal(operation.Deletion{Topics: topics, Action: action}) // cannot fail
		}),
	}
}
