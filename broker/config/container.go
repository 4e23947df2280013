package config

import (
	"cmp"
	"strings"
)

// The defaults in the properties file of chronik's image.
const (
	imageListener   = "PLAINTEXT://:9092"
	imageAdvertised = "PLAINTEXT://localhost:9092"
	imageDataDir    = "/var/lib/chronik"
)

// TakesOverKafka returns chronik.kafka.takeover.
func (c *Config) TakesOverKafka() bool {
	return strings.EqualFold(c.text("chronik.kafka.takeover"), "true")
}

// TakesOverDamaged returns chronik.kafka.takeover.skip.damaged.
func (c *Config) TakesOverDamaged() bool {
	return strings.EqualFold(c.text("chronik.kafka.takeover.skip.damaged"), "true")
}

// KafkaMetadataDir returns metadata.log.dir, which only a takeover uses.
func (c *Config) KafkaMetadataDir() string { return c.ignored["metadata.log.dir"].text }

// KafkaZooKeeper returns the setting zookeeper.NAME, which only a takeover uses.
func (c *Config) KafkaZooKeeper(name string) string { return c.ignored["zookeeper."+name].text }

// VolumePaths returns chronik.volume.paths.
func (c *Config) VolumePaths() []string { return splitList(c.text("chronik.volume.paths")) }

// HasImageDataDir reports whether log.dirs is the default of chronik's image.
func (c *Config) HasImageDataDir() bool { return c.isImageDefault("log.dirs", imageDataDir) }

// HasImageListener reports whether the node is in chronik's image, and nothing has changed its listener.
func (c *Config) HasImageListener() bool {
	return c.isImageDefault("advertised.listeners", imageAdvertised) && c.text("listeners") == imageListener
}

// isImageDefault recognizes the image's properties file by the key that only it sets.
func (c *Config) isImageDefault(key, value string) bool {
	s := c.static[key]
	image := c.static["chronik.volume.paths"]
	if image.origin != File {
		image = cmp.Or(c.overridden["chronik.volume.paths"], image)
	}
	return s.origin == File && s.text == value && s.file() == image.file()
}

// file returns the name of the properties file that a value is from, or "".
func (s setting) file() string {
	if s.origin != File {
		return ""
	}
	return s.where[:max(0, strings.LastIndexByte(s.where, ':'))]
}

// IsSetForKafka reports whether the value of a key may have been written for Apache Kafka.
func (c *Config) IsSetForKafka(key string) bool { return c.static[key].forKafka }

// MoveDataDir replaces log.dirs, for a reason that Overrides reports. It must be called before the Config is shared.
func (c *Config) MoveDataDir(dir, reason string) {
	if old, isSet := c.static["log.dirs"]; isSet {
		c.overridden["log.dirs"] = old
	}
	c.static["log.dirs"] = setting{text: dir, origin: Flag, where: reason}
}
