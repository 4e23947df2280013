package config

import "testing"

func TestOnlyUnrelatedKeysBelongToPlugins(t *testing.T) {
	value := "1"
	for key, isPlugin := range map[string]bool{
		"example.reporter.url": true, "log.cleaner.threadzz": true,
		"min.insync.replicas": false, "min.insync.replica": false, "log.retention.days": false, "retention.ms": false,
		"retention.hours": false, "broker.id": false, "chronik.deletion.hold": false, "num.io.threads": false,
		"ssl.unknown": false, "create.topic.policy.class.name": false,
	} {
		if err := RejectPluginKeys([]Op{{key, SetValue, &value}}); (err != nil) != isPlugin {
			t.Errorf("RejectPluginKeys(%s) = %v, want an error: %t", key, err, isPlugin)
		}
	}
}
