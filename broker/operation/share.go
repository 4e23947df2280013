package operation

import "time"

// ShareRecords lists the in-flight and the discarded records of a share group, in the partitions that the node leads.
// It needs DESCRIBE on the cluster.
const ShareRecords = "share-records"

// ShareSelection is the argument of ShareRecords.
type ShareSelection struct {
	Group string `json:"group"`
}

// ShareRecordList is the result of ShareRecords.
type ShareRecordList struct {
	InFlight []ShareRange `json:"in_flight"` // without the finished records
	// Discarded holds the latest records that were rejected or reached the delivery limit, oldest first. The node keeps
	// them in memory only.
	Discarded []ShareRange `json:"discarded"`
}

// ShareRange is a range of records in the same state.
type ShareRange struct {
	Topic      string `json:"topic"`
	Partition  int32  `json:"partition"`
	First      int64  `json:"first_offset"`
	Last       int64  `json:"last_offset"`
	State      string `json:"state"` // acquired, available, rejected or delivery-limit
	Deliveries int16  `json:"deliveries"`
	Member     string `json:"member,omitempty"` // holds the records, or was the last to hold them
	// Time is when the lock expires, or when the records were discarded.
	Time time.Time `json:"time,omitzero"`
}
