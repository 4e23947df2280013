// Package reconciler brings the partition logs of a node in line with the metadata.
//
// Each round compares the newest image with the node.LogTable. It creates, configures, renames and drops logs, and
// tells replication and the coordinators their roles. A round depends only on the image, so the reconciler may skip
// images, and a failed step is repeated by a later round. A log is deleted only if the metadata says so. A log that the
// metadata does not explain is quarantined.
package reconciler
