package health

import (
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"
)

// KafkaVersion sends ApiVersions to a broker and returns the Apache Kafka release that matches the response. It also
// reports whether the broker responded.
func (in *Inspector) KafkaVersion(id int32) (release string, answers bool) {
	versions := in.apiVersions(id)
	if versions == nil {
		return "", false
	}
	return matchingRelease(versions), true
}

// apiVersions returns the APIs that a broker supports, or nil if it does not respond.
func (in *Inspector) apiVersions(id int32) *kversion.Versions {
	req := kmsg.NewPtrApiVersionsRequest()
	software := in.client.OptValues(kgo.SoftwareNameAndVersion)
	req.ClientSoftwareName, _ = software[0].(string)
	req.ClientSoftwareVersion, _ = software[1].(string)
	versions := ask[*kmsg.ApiVersionsResponse](in, id, req)
	if versions == nil {
		return nil
	}
	return kversion.FromApiVersionsResponse(versions)
}

// matchingRelease returns the newest Apache Kafka release whose highest API versions the broker supports. APIs that the
// broker does not support at all are ignored.
func matchingRelease(supported *kversion.Versions) string {
	for _, name := range kversion.VersionStrings() { // newest first
		supportsAll := true
		kversion.FromString(name).EachMaxKeyVersion(func(key, version int16) {
			if served, ok := supported.LookupMaxKeyVersion(key); ok && served < version {
				supportsAll = false
			}
		})
		if supportsAll {
			return name
		}
	}
	return ""
}
