package kafkaimport

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"strconv"

	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/broker/metadata/acl"
	"chronik.dev/chronik/broker/storage/batch"
	"chronik.dev/chronik/broker/storage/finding"
	"chronik.dev/chronik/broker/storage/kafkadir"
	"chronik.dev/chronik/broker/storage/segment"
	"chronik.dev/chronik/internal/vfs"
	"chronik.dev/chronik/repair/replay"
	"chronik.dev/chronik/walinspect/records"
)

// cluster is the metadata of the Kafka cluster.
type cluster struct {
	topics         map[[16]byte]*sourceTopic
	removed        map[[16]byte]bool // the topics that were deleted after the snapshot
	configs        map[resource]map[string]string
	acls           map[[16]byte]acl.Binding // by the ID that Kafka gave them
	credentials    map[metadata.CredentialKey]*metadata.Credential
	quotas         map[metadata.QuotaEntity]map[string]float64
	nextProducerID int64
	tokens         bool // the cluster has issued delegation tokens
	complete       bool // every record of the KRaft log was read

	inTransaction bool // the controller has begun a metadata transaction (KIP-868)
	uncommitted   []*records.Metadata
}

// sourceTopic is a topic of the Kafka cluster.
type sourceTopic struct {
	name       string
	id         [16]byte
	partitions []sourcePartition
	guessed    bool // only its directories are known
}

// sourcePartition is what the metadata says about a partition.
type sourcePartition struct {
	leaderEpoch             int32
	replicas, isr, eligible []int32
}

// resource is the owner of dynamic settings.
type resource struct {
	kind int8
	name string
}

// Kafka's kinds of resources that have settings.
const (
	topicResource  = 2
	brokerResource = 4
	groupResource  = 32
)

// maxPartitions limits the partition number that is taken from a record or from a directory's name.
const maxPartitions = 100_000

func newCluster() *cluster {
	return &cluster{
		topics: map[[16]byte]*sourceTopic{}, removed: map[[16]byte]bool{}, configs: map[resource]map[string]string{},
		acls: map[[16]byte]acl.Binding{}, credentials: map[metadata.CredentialKey]*metadata.Credential{},
		quotas: map[metadata.QuotaEntity]map[string]float64{},
	}
}

var kraftLog = partitionName{topic: records.MetadataTopic}

// readCluster reads the newest intact snapshot of any directory, and then the KRaft log after it.
func (im *importer) readCluster() error {
	im.cluster = newCluster()
	replicas := im.replicas[kraftLog]
	delete(im.replicas, kraftLog)
	if len(replicas) == 0 {
		im.note("no directory has a KRaft log (%s), so topic settings, ACLs, quotas and users are unknown, and "+
			"the topics are those that have a directory", kraftLog)
		return nil
	}
	for _, r := range replicas {
		if err := r.scan(im.source, false, false, func(int64) {}); err != nil {
			return err
		}
	}
	plan, err := planLog(kraftLog, replicas, im.loadNewestSnapshot(replicas))
	if err != nil {
		return err
	}
	reader := &logReader{plan: plan, emit: func(h *batch.Header, raw []byte, file *segmentFile) error {
		if h.IsControl() || file == nil {
			return nil
		}
		return batch.Records(raw, maxRecords, func(r batch.Record) error {
			if r.Offset < plan.start {
				return nil
			}
			if err := im.cluster.applyRecord(r.Value); err != nil {
				plan.lost = append(plan.lost, replay.Loss{
					Topic: kraftLog.topic, First: r.Offset, Last: r.Offset, File: file.path,
					Verdict: string(finding.Ambiguous), Detail: err.Error(),
				})
			}
			return nil
		})
	}}
	if err := reader.read(); err != nil {
		return err
	}
	// A log that a controller has ever written to cannot be empty.
	if plan.end == 0 && len(plan.lost) == 0 && len(im.replicas) > 0 {
		plan.lost = append(plan.lost, replay.Loss{
			Topic: kraftLog.topic, Last: -1, File: replicas[0].path, Verdict: string(finding.Corrupt),
			Detail: "the KRaft log has no records, although there are partitions",
		})
	}
	im.report.MetadataOffset, im.cluster.complete = plan.end, len(plan.lost) == 0
	im.addFindings(plan)
	if !im.cluster.complete {
		im.note("records of the KRaft log are lost, so settings, ACLs, quotas and users may be missing or outdated; " +
			"review them before clients connect")
	}
	return nil
}

// loadNewestSnapshot loads the newest intact snapshot, and returns the offset at which the log continues it.
func (im *importer) loadNewestSnapshot(replicas []*replica) int64 {
	var all []kafkadir.Snapshot
	for _, r := range replicas {
		all = append(all, r.listing.Snapshots...)
	}
	slices.SortStableFunc(all, func(a, b kafkadir.Snapshot) int { return cmp.Compare(b.End, a.End) })
	for _, s := range all {
		loaded, err := loadSnapshot(im.source, s.Path)
		if err == nil {
			im.cluster = loaded
			return s.End
		}
		im.note("the snapshot %s is not used: %v", s.Path, err)
	}
	return 0
}

// snapshotFooter is the type of the control record that ends a snapshot.
const snapshotFooter = 4

func loadSnapshot(fsys vfs.FS, path string) (*cluster, error) {
	data, err := vfs.ReadFile(fsys, path, 1<<31)
	if err != nil {
		return nil, err
	}
	c, ended := newCluster(), false
	err = batch.Each(data, func(h batch.Header, raw []byte) error {
		if _, err := batch.CheckStored(raw); err != nil {
			return err
		}
		return batch.Records(raw, segment.MaxBatch, func(r batch.Record) error {
			ended = h.IsControl() && len(r.Key) >= 4 && binary.BigEndian.Uint16(r.Key[2:]) == snapshotFooter
			if h.IsControl() {
				return nil
			}
			return c.applyRecord(r.Value)
		})
	})
	if err == nil && !ended {
		err = errors.New("it ends before its footer")
	}
	return c, err
}

// applyRecord applies a metadata record. The records of a transaction take effect at its end.
func (c *cluster) applyRecord(value []byte) error {
	r, err := records.ParseMetadata(value)
	switch {
	case err != nil:
		return fmt.Errorf("a metadata record cannot be decoded: %w", err)
	case r.Type == "begin-transaction" || r.Type == "abort-transaction":
		c.inTransaction, c.uncommitted = r.Type == "begin-transaction", nil
	case r.Type == "end-transaction":
		for _, r := range c.uncommitted {
			c.apply(r)
		}
		c.inTransaction, c.uncommitted = false, nil
	case c.inTransaction:
		c.uncommitted = append(c.uncommitted, r)
	default:
		c.apply(r)
	}
	return nil
}

func (c *cluster) apply(r *records.Metadata) {
	login := metadata.CredentialKey{User: r.Name, Mechanism: metadata.Mechanism(r.Mechanism)}
	switch r.Type {
	case "topic":
		c.topics[r.TopicID] = &sourceTopic{name: r.Topic, id: r.TopicID}
	case "remove-topic":
		if t := c.topics[r.TopicID]; t != nil {
			delete(c.configs, resource{topicResource, t.name})
		}
		delete(c.topics, r.TopicID)
		c.removed[r.TopicID] = true
	case "partition", "partition-change":
		if t := c.topics[r.TopicID]; t != nil && r.Partition >= 0 && r.Partition < maxPartitions {
			t.partition(r.Partition).apply(r)
		}
	case "config":
		var value string
		if r.Value != nil {
			value, _ = r.Value.(string)
		}
		setOrDelete(c.configs, resource{r.ResourceType, r.Resource}, r.Name, value, r.Value == nil)
	case "client-quota":
		value, isFinite := r.Value.(float64)
		if text, ok := r.Value.(string); !isFinite && ok {
			value, _ = strconv.ParseFloat(text, 64) // package records has formatted it
		}
		setOrDelete(c.quotas, quotaEntity(r), r.Key, value, r.Remove)
	case "access-control-entry":
		c.acls[r.ID] = acl.Binding{
			Resource: acl.Resource(r.ResourceType), Pattern: acl.Pattern(r.PatternType), Name: r.Resource,
			Principal: r.Principal, Host: r.Host, Operation: acl.Operation(r.Operation),
			Permission: acl.Permission(r.PermissionType),
		}
	case "remove-access-control-entry":
		delete(c.acls, r.ID)
	case "user-scram-credential":
		c.credentials[login] = &metadata.Credential{
			Iterations: r.Iterations, Salt: r.Salt, StoredKey: r.StoredKey, ServerKey: r.ServerKey,
		}
	case "remove-user-scram-credential":
		delete(c.credentials, login)
	case "producer-ids":
		c.nextProducerID = max(c.nextProducerID, r.NextProducerID)
	case "delegation-token":
		c.tokens = true
	}
}

// partition returns a partition of the topic, and adds it and the lower ones if they are new.
func (t *sourceTopic) partition(index int32) *sourcePartition {
	for int(index) >= len(t.partitions) {
		t.partitions = append(t.partitions, sourcePartition{})
	}
	return &t.partitions[index]
}

// apply applies a record that creates or changes the partition. A change has only the fields that differ.
func (p *sourcePartition) apply(r *records.Metadata) {
	if r.Type == "partition" {
		p.leaderEpoch = r.LeaderEpoch
	} else if r.Leader != nil {
		p.leaderEpoch++
	}
	if r.Replicas != nil {
		p.replicas = r.Replicas
	}
	if r.ISR != nil {
		p.isr = r.ISR
	}
	if r.Eligible != nil {
		p.eligible = r.Eligible
	}
}

func quotaEntity(r *records.Metadata) (entity metadata.QuotaEntity) {
	for _, e := range r.Entity {
		name := metadata.QuotaName{IsSet: true, Default: e.Name == nil}
		if e.Name != nil {
			name.Name = *e.Name
		}
		switch e.Type {
		case "user":
			entity.User = name
		case "client-id":
			entity.Client = name
		case "ip":
			entity.IP = name
		}
	}
	return entity
}

// setOrDelete changes one value of an owner, and removes an owner that has no values left.
func setOrDelete[K comparable, V any](all map[K]map[string]V, owner K, key string, value V, remove bool) {
	if all[owner] == nil {
		all[owner] = map[string]V{}
	}
	all[owner][key] = value
	if remove {
		delete(all[owner], key)
	}
	if len(all[owner]) == 0 {
		delete(all, owner)
	}
}
