package config

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"chronik.dev/chronik/broker/config/properties"
	"chronik.dev/chronik/internal/advice"
)

// ConsentKey is the setting with which an operator drops a safeguard on purpose.
const ConsentKey = "chronik.accept.dropping"

// The kinds of safeguards, as ConsentKey names them.
const (
	Authentication = "authentication"
	Authorizer     = "authorizer"
	Backup         = "backup"
	Retention      = "retention"
)

var safeguardKinds = []string{Authentication, Authorizer, Backup, Retention}

// ErrDropsSafeguard is the cause of a start that is refused because its settings protect access less than before.
var ErrDropsSafeguard = errors.New("these settings would drop a safeguard")

// Safeguards are the static settings whose loss would expose or delete records. They include defaults, so a missing
// line and a changed line have the same effect.
type Safeguards struct {
	Listeners  map[string]bool `json:"listeners"` // by name: whether clients must authenticate
	OpenAdmin  bool            `json:"openAdmin"` // the admin endpoint is on, and needs no credentials
	AdminAuth  bool            `json:"adminAuth"` // it is on, and needs a token or a certificate
	PeerTLS    bool            `json:"peerTls"`
	Authorizer bool            `json:"authorizer"`
	Archive    bool            `json:"archive"`       // chronik.archive.url is set
	Archived   bool            `json:"archiveTopics"` // and topics are archived by default
	Deletes    bool            `json:"deletes"`       // the default cleanup.policy includes delete
	Compacts   bool            `json:"compacts"`      // it includes compact
	// Limits has the limits that delete when they are reached, by the name of a setting. A negative one is no limit.
	Limits map[string]int64 `json:"limits"`
}

// Safeguards returns the safeguards of a configuration without dynamic values.
func (c *Config) Safeguards() Safeguards {
	topic := c.Topic(nil)
	certificate, _, _ := c.PeerTLS()
	s := Safeguards{
		Listeners: map[string]bool{}, PeerTLS: certificate != "", Authorizer: c.ACLsEnabled(),
		Archive: c.ArchiveURL() != "", Archived: c.ArchiveURL() != "" && topic.Archive,
		Deletes: topic.Delete, Compacts: topic.Compact,
		Limits: map[string]int64{
			"log.retention.ms": topic.RetentionMs, "log.retention.bytes": topic.RetentionBytes,
			offsetsRetentionKey: c.OffsetsLimitMinutes(topic.RetentionMs),
		},
	}
	if s.Archive {
		s.Limits["chronik.archive.retention.ms"] = c.ArchiveRetention().Milliseconds()
	}
	for _, e := range c.Listeners() {
		s.Listeners[e.Name] = c.Security(e.Name).authenticates()
	}
	if c.AdminListener() != "" {
		s.AdminAuth = c.AdminTokenFile() != "" || c.AdminTLS().requiresCertificate()
		s.OpenAdmin = !s.AdminAuth
	}
	return s
}

const offsetsRetentionKey = "offsets.retention.minutes"

// OffsetsLimitMinutes returns how long unused offsets are kept of a topic with a retention, or -1 for no limit.
func (c *Config) OffsetsLimitMinutes(retentionMs int64) int64 {
	if c.HasOffsetsRetention() {
		return c.OffsetsRetentionMinutes()
	}
	return followRecords(retentionMs)
}

// followRecords is OffsetsLimitMinutes without offsets.retention.minutes. The offsets then stay as long as the records.
func followRecords(retentionMs int64) int64 {
	if retentionMs < 0 {
		return -1
	}
	return max(New().OffsetsRetentionMinutes(), retentionMs/time.Minute.Milliseconds())
}

// IsLower reports whether a limit deletes sooner than another. A negative one is no limit.
func IsLower(limit, other int64) bool { return limit >= 0 && (other < 0 || limit < other) }

// Authenticates reports whether clients must authenticate on some listener.
func (s Safeguards) Authenticates() bool { return len(s.listListeners(true)) > 0 }

func (s Safeguards) listListeners(authenticates bool) (names []string) {
	for name, value := range s.Listeners {
		if value == authenticates {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

// Drop is one way in which settings protect less than earlier ones.
type Drop struct {
	Kind   string // such as Authentication
	Effect string // a clause for messages
}

// FindDrops returns what is lost if next replaces s.
func (s Safeguards) FindDrops(next Safeguards) (drops []Drop) {
	add := func(isDropped bool, kind, format string, args ...any) {
		if isDropped {
			drops = append(drops, Drop{kind, fmt.Sprintf(format, args...)})
		}
	}
	// A listener is often named after its protocol, so a new open one may replace one that authenticated. One that is
	// only added is no drop: no missing line can cause it.
	isReplaced := slices.ContainsFunc(s.listListeners(true), func(name string) bool {
		_, remains := next.Listeners[name]
		return !remains
	})
	for _, name := range next.listListeners(false) {
		authenticated, existed := s.Listeners[name]
		isOpened := authenticated || !next.Authenticates() || (isReplaced && !existed)
		add(s.Authenticates() && isOpened, Authentication, "listener %s would admit any client", name)
	}
	add(s.AdminAuth && next.OpenAdmin, Authentication, "the admin endpoint would need no credentials")
	add(s.PeerTLS && !next.PeerTLS, Authentication, "the peer port would admit any node")
	add(s.Authorizer && !next.Authorizer, Authorizer, "ACLs would not be enforced without authorizer.class.name")
	add(s.Archive && !next.Archive, Backup, "no backup would be written without chronik.archive.url")
	add(s.Archived && next.Archive && !next.Archived, Backup, "%s=false would end the backup of topics", ArchiveEnable)
	add(!s.Deletes && next.Deletes, Retention, "log.cleanup.policy would delete old records")
	add(!s.Compacts && next.Compacts, Retention, "log.cleanup.policy would compact records")
	for _, key := range slices.Sorted(maps.Keys(next.Limits)) {
		before, isKnown := s.Limits[key]
		after := next.Limits[key]
		add(isKnown && IsLower(after, before), Retention, "%s would fall from %s to %s", key, describeLimit(before),
			describeLimit(after))
	}
	return drops
}

func describeLimit(limit int64) string {
	if limit < 0 {
		return "unlimited"
	}
	return strconv.FormatInt(limit, 10)
}

// consents returns the entries of ConsentKey. Each is a kind of safeguard, optionally with a colon and a label.
func (c *Config) consents() []string { return properties.SplitList(c.text(ConsentKey)) }

func kindOfConsent(entry string) string {
	kind, _, _ := strings.Cut(entry, ":")
	return kind
}

func consentList(k *Key) {
	k.Valid = strings.Join(safeguardKinds, ", ")
	k.check = func(text string) error {
		for _, entry := range properties.SplitList(text) {
			if !slices.Contains(safeguardKinds, kindOfConsent(entry)) {
				return fmt.Errorf("%q is no safeguard; choose from %s", entry, k.Valid)
			}
		}
		return nil
	}
}

// Weakening is how the settings of a start protect less than earlier ones. Package startup decides what follows.
type Weakening struct {
	Drops   []Drop // those that ConsentKey does not accept
	Earlier Safeguards
	IsKnown bool        // Earlier is from a start, and no guess
	Restore advice.Step // returns to the earlier settings

	dataDir string
	all     []Drop
	spent   []string
}

// FindWeakening compares the settings with earlier ones. spent lists the consents that the earlier start had: one that
// stays in the settings must not accept a later mistake. restore is the step that returns to the earlier settings.
func (c *Config) FindWeakening(earlier Safeguards, spent []string, restore advice.Step) Weakening {
	w := Weakening{Earlier: earlier, IsKnown: true, Restore: restore, dataDir: c.DataDir(), spent: spent}
	w.Add(c, earlier.FindDrops(c.Safeguards())...)
	return w
}

// Add adds drops of the settings c.
func (w *Weakening) Add(c *Config, drops ...Drop) {
	w.all = append(w.all, drops...)
	for _, d := range drops {
		accepts := func(entry string) bool { return kindOfConsent(entry) == d.Kind && !slices.Contains(w.spent, entry) }
		if !slices.ContainsFunc(c.consents(), accepts) {
			w.Drops = append(w.Drops, d)
		}
	}
}

// Describe returns the effects of the drops of some kinds, as clauses. It returns "" if there are none.
func (w Weakening) Describe(kinds ...string) string {
	var effects []string
	for _, d := range w.Drops {
		if slices.Contains(kinds, d.Kind) {
			effects = append(effects, d.Effect)
		}
	}
	return strings.Join(effects, ", and ")
}

// Consent returns the setting that accepts all drops.
func (w Weakening) Consent() string {
	var needed []string
	for _, d := range w.all {
		entry := d.Kind
		for n := 2; slices.Contains(w.spent, entry); n++ {
			entry = fmt.Sprintf("%s:%d", d.Kind, n)
		}
		if !slices.Contains(needed, entry) {
			needed = append(needed, entry)
		}
	}
	return ConsentKey + "=" + strings.Join(needed, ",")
}

// Refuse returns the error of a start that the drops prevent. It wraps ErrDropsSafeguard.
func (w Weakening) Refuse() error {
	return advice.WithNext(fmt.Errorf("data directory %s: %w: %s; nothing was served or deleted; to make this change on "+
		"purpose, add the setting %s, which counts for one start", w.dataDir, ErrDropsSafeguard,
		w.Describe(safeguardKinds...), w.Consent()), w.Restore)
}

// WithRetentionOf returns the configuration with the static retention of earlier settings. The dynamic values and the
// settings of a topic take precedence in both, so the two differ only where the static values are in effect.
func (c *Config) WithRetentionOf(earlier Safeguards) *Config {
	before := c.WithDynamic(c.cluster, c.node)
	before.static = maps.Clone(c.static)
	for key, limit := range earlier.Limits {
		if key == offsetsRetentionKey && limit == followRecords(earlier.Limits["log.retention.ms"]) {
			delete(before.static, key)
		} else {
			before.static[key] = Setting{Text: strconv.FormatInt(limit, 10)}
		}
	}
	var policy []string
	if earlier.Compacts {
		policy = append(policy, "compact")
	}
	if earlier.Deletes {
		policy = append(policy, "delete")
	}
	before.static["log.cleanup.policy"] = Setting{Text: strings.Join(policy, ",")}
	return before
}
