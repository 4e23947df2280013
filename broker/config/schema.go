package config

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"chronik.dev/chronik/broker/config/properties"
)

// Type is the type of a key, as DescribeConfigs reports it (KIP-569).
type Type int8

// The types in use. The values are Kafka's.
const (
	Boolean Type = 1
	String  Type = 2
	Int     Type = 3
	Short   Type = 4
	Long    Type = 5
	Double  Type = 6
	List    Type = 7
	Class   Type = 8
	// Password is a string that is never displayed.
	Password Type = 9
)

func (t Type) String() string {
	return map[Type]string{
		Boolean: "boolean", String: "string", Int: "int", Short: "short", Long: "long", Double: "double", List: "list",
		Class: "class", Password: "password",
	}[t]
}

// Key describes one configuration key.
type Key struct {
	Name            string
	Type            Type
	Default         string
	NoDefault       bool     // has no default, so DescribeConfigs shows null
	IsAdaptive      bool     // unless it is set, the node adapts Default, so setting that value changes the behaviour
	Dynamic         bool     // a broker key that can be changed while the node runs; topic keys always can
	Unlisted        bool     // listed only when set, because it belongs to a feature that chronik does not have
	Broker          []string // for a topic key: the broker keys that give its default, in order of precedence
	Scoped          bool     // can be set per listener, as listener.name.NAME.KEY
	ignorableInFile bool     // in a file, an unsupported value is ignored with a warning, since that is safe
	Valid           string   // describes the valid values; empty if every value of the type is valid
	Doc             string
	check           func(text string) error // runs after the type check

	perMechanism bool // can also be set per SASL mechanism
	dynamicOnly  bool // has no static value
}

// validate checks a trimmed text against the key's type and bounds.
func (k *Key) validate(text string) error {
	var err error
	switch k.Type {
	case Boolean:
		if !strings.EqualFold(text, "true") && !strings.EqualFold(text, "false") {
			err = fmt.Errorf("not a boolean; write true or false")
		}
	case Short, Int, Long:
		_, err = parseInt(text, k.Type)
	case Double:
		if _, perr := strconv.ParseFloat(text, 64); perr != nil {
			err = fmt.Errorf("not a number")
		}
	}
	if err != nil {
		return err
	}
	if k.check != nil {
		return k.check(text)
	}
	return nil
}

func parseInt(text string, t Type) (int64, error) {
	bits := map[Type]int{Short: 16, Int: 32, Long: 64}[t]
	n, err := strconv.ParseInt(text, 10, bits)
	if err != nil {
		return 0, fmt.Errorf("not a %d-bit integer", bits)
	}
	return n, nil
}

// atLeast sets a lower bound for a number.
func atLeast(low int64) func(*Key) {
	return func(k *Key) {
		k.Valid = fmt.Sprintf("≥ %d", low)
		k.check = func(text string) error {
			if n, _ := parseInt(text, Long); n < low {
				return fmt.Errorf("must be at least %d", low)
			}
			return nil
		}
	}
}

// betweenFloat sets inclusive bounds for a Double. valid describes them.
func betweenFloat(low, high float64, valid string) func(*Key) {
	return func(k *Key) {
		k.Valid = valid
		k.check = func(text string) error {
			if v, _ := strconv.ParseFloat(text, 64); !(v >= low && v <= high) {
				return fmt.Errorf("must be %s", valid)
			}
			return nil
		}
	}
}

// between sets inclusive bounds for a number.
func between(low, high int64) func(*Key) {
	return func(k *Key) {
		k.Valid = fmt.Sprintf("%d to %d", low, high)
		k.check = func(text string) error {
			if n, _ := parseInt(text, Long); n < low || n > high {
				return fmt.Errorf("must be between %d and %d", low, high)
			}
			return nil
		}
	}
}

// oneOf lists the valid values.
func oneOf(values ...string) func(*Key) {
	return func(k *Key) {
		k.Valid = strings.Join(values, ", ")
		k.check = func(text string) error {
			if slices.Contains(values, text) {
				return nil
			}
			return fmt.Errorf("must be one of %s", strings.Join(values, ", "))
		}
	}
}

// oneOfAnyCase is oneOf without regard to case.
func oneOfAnyCase(values ...string) func(*Key) {
	return func(k *Key) {
		oneOf(values...)(k)
		check := k.check
		k.check = func(text string) error { return check(strings.ToLower(text)) }
	}
}

// someOf accepts a non-empty list of these values, without duplicates.
func someOf(values ...string) func(*Key) {
	return func(k *Key) {
		k.Valid = "one or more of " + strings.Join(values, ", ")
		k.check = func(text string) error {
			list := properties.SplitList(text)
			for i, v := range list {
				if !slices.Contains(values, v) || slices.Contains(list[:i], v) {
					return fmt.Errorf("%q is unknown or listed twice; list one or more of %s", v,
						strings.Join(values, ", "))
				}
			}
			if len(list) == 0 {
				return fmt.Errorf("is empty; list one or more of %s", strings.Join(values, ", "))
			}
			return nil
		}
	}
}

// groupProtocols accepts the same lists as Kafka. They must include classic, and may name protocols that chronik
// ignores.
func groupProtocols(k *Key) {
	someOf("classic", "consumer", "share", "streams")(k)
	known := k.check
	k.check = func(text string) error {
		if text = strings.ToLower(text); !slices.Contains(properties.SplitList(text), "classic") {
			return errors.New("must include classic, which cannot be disabled")
		}
		return known(text)
	}
}

// only accepts a single value, the one that describes chronik's behavior. why explains why others are not supported.
func only(value, why string) func(*Key) {
	return func(k *Key) {
		k.Valid = "only " + quoted(value)
		k.check = func(text string) error {
			same := text == value || (k.Type == Boolean && strings.EqualFold(text, value))
			if a, err := strconv.ParseFloat(text, 64); err == nil && k.Type == Double {
				b, _ := strconv.ParseFloat(value, 64)
				same = a == b
			}
			if !same {
				return fmt.Errorf("only %s is supported: %s", quoted(value), why)
			}
			return nil
		}
	}
}

func quoted(value string) string {
	if value == "" {
		return "the empty value"
	}
	return value
}

// dynamic marks a broker key that can change while the node runs.
func dynamic(k *Key) { k.Dynamic = true }

// ignorableInFile marks a key whose unsupported values are safe to ignore in a file.
func ignorableInFile(k *Key) { k.ignorableInFile = true }

// noDefault marks a key that has no default.
func noDefault(k *Key) { k.NoDefault = true }

func adaptive(k *Key) { k.IsAdaptive = true }

// unlisted marks a key that is listed only when it is set.
func unlisted(k *Key) { k.Unlisted = true }

// defaultFrom names the broker keys that give a topic key its default.
func defaultFrom(names ...string) func(*Key) { return func(k *Key) { k.Broker = names } }

func key(name string, t Type, def, doc string, opts ...func(*Key)) *Key {
	k := &Key{Name: name, Type: t, Default: def, Doc: doc}
	for _, o := range opts {
		o(k)
	}
	return k
}

func indexByName(keys []*Key) map[string]*Key {
	m := make(map[string]*Key, len(keys))
	for _, k := range keys {
		if m[k.Name] != nil {
			panic("config: two keys " + k.Name)
		}
		m[k.Name] = k
	}
	return m
}

var (
	brokerKeys = indexByName(
		slices.Concat(brokerSchema, shareSchema, securitySchema, reassignmentSchema, archiveSchema, mirrorSchema))
	topicKeys = indexByName(topicSchema)
)

// BrokerKeys returns the schema of the broker keys, sorted by name.
func BrokerKeys() []*Key { return slices.SortedFunc(maps.Values(brokerKeys), byKey) }

// TopicKeys returns the schema of the topic keys, sorted by name.
func TopicKeys() []*Key { return slices.SortedFunc(maps.Values(topicKeys), byKey) }

func byKey(a, b *Key) int { return strings.Compare(a.Name, b.Name) }

// unknownKeyMessage returns the message for an unknown key. It says that the key is Kafka-only, or suggests the nearest
// valid one.
func unknownKeyMessage(name string, keys map[string]*Key) string {
	if why, ok := unusedKeyReasons[name]; ok {
		return "is a key of Apache Kafka that chronik does not use (" + why + "); remove it"
	}
	// Whole prefixes belong to Apache Kafka, so a misspelling of one of the own keys looks like one of its keys.
	if isKafkaOnlyKey(name) && (slices.Contains(kafkaOnlyKeys, name) || nearestBrokerKey(name, 2) == "") {
		return "is a key of Apache Kafka that chronik does not use; remove it"
	}
	if name == "replication.factor" {
		if keys["default.replication.factor"] != nil {
			return "is no setting; default.replication.factor sets the replicas of new topics"
		}
		return "is no setting; 'chronik topic alter TOPIC --replicas N' changes the replicas of a topic"
	}
	best := SimilarKey(name, slices.Collect(maps.Keys(keys)))
	if best == "" {
		return "unknown key; docs/reference/configuration.md lists the valid ones"
	}
	return "unknown key; did you mean " + best + "?"
}
