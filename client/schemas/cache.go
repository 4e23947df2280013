package schemas

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/sr"
)

const (
	// retryInterval is how long an unknown ID or the failure of a source is remembered.
	retryInterval = 30 * time.Second
	// maxMisses limits the failed and the running lookups in each retryInterval, for keys and for values. Binary data
	// that only looks framed can have another ID in every record.
	maxMisses = 100
	// maxCachedBytes limits the text of the schemas in use. Each counts as at least minCachedBytes.
	maxCachedBytes = 8 << 20
	minCachedBytes = 1 << 10
)

// errNotFound means that a source works and lacks a schema.
var errNotFound = errors.New("not found")

// Source supplies schemas. Its calls do not overlap.
type Source interface {
	byID(context.Context, ID) (sr.Schema, error)
	byVersion(context.Context, version) (sr.Schema, error)
	String() string
}

// FailedSource stands for a registry whose settings are invalid.
type FailedSource struct{ Err error }

func (s FailedSource) byID(context.Context, ID) (sr.Schema, error) { return sr.Schema{}, s.Err }
func (s FailedSource) byVersion(context.Context, version) (sr.Schema, error) {
	return sr.Schema{}, s.Err
}
func (s FailedSource) String() string { return "the schema registry" }

// version is what a reference points to.
type version struct {
	subject string
	number  int
}

// lookup is the search for one schema. Its result is valid after done is closed.
type lookup struct {
	done    chan struct{}
	codec   codec
	failure *Failure
}

// cache looks up and compiles schemas in the background.
type cache struct {
	ctx context.Context

	sourceMu   sync.Mutex // held during a lookup, and taken before mu
	source     Source
	referenced map[version]sr.Schema
	bytes      int

	mu      sync.Mutex
	lookups map[ID]*lookup
	misses  [partCount]int
	outage  *Failure
	retryAt time.Time
}

func newCache(ctx context.Context, source Source) *cache {
	return &cache{ctx: ctx, source: source, lookups: map[ID]*lookup{}, referenced: map[version]sr.Schema{}}
}

func (c *cache) find(ctx context.Context, id ID, p part) (codec, *Failure) {
	l, failure := c.start(id, p)
	if failure != nil {
		return nil, failure
	}
	select {
	case <-l.done:
	default: // a result takes precedence over the end of ctx
		select {
		case <-l.done:
		case <-ctx.Done():
			return nil, failf(Pending, "waiting for %s", c.source)
		}
	}
	return l.codec, l.failure
}

// start returns the lookup for an ID, and starts it if there is none.
func (c *cache) start(id ID, p part) (*lookup, *Failure) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if l := c.lookups[id]; l != nil && l.failure == nil {
		return l, nil
	}
	if now := time.Now(); now.After(c.retryAt) {
		maps.DeleteFunc(c.lookups, func(_ ID, l *lookup) bool { return l.failure != nil })
		c.misses = [partCount]int{}
		c.outage = nil
		c.retryAt = now.Add(retryInterval)
	}
	switch l := c.lookups[id]; {
	case l != nil:
		return l, nil
	case c.outage != nil:
		return nil, c.outage
	case c.misses[p] >= maxMisses:
		return nil, failf(UnknownSchema, "schema ID %s was not looked up, because %d others were unknown within %v",
			id, maxMisses, retryInterval)
	}
	l := &lookup{done: make(chan struct{})}
	c.lookups[id] = l
	c.misses[p]++
	go c.complete(l, id, p)
	return l, nil
}

func (c *cache) complete(l *lookup, id ID, p part) {
	defer close(l.done)
	c.sourceMu.Lock()
	defer c.sourceMu.Unlock()
	c.mu.Lock()
	failure := c.outage
	if c.bytes > maxCachedBytes {
		maps.DeleteFunc(c.lookups, func(_ ID, l *lookup) bool { return l.codec != nil })
		clear(c.referenced)
		c.bytes = 0
	}
	c.mu.Unlock()
	var compiled codec
	if failure == nil {
		compiled, failure = c.loadLocked(id)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	l.codec = compiled
	l.failure = failure
	if failure == nil {
		c.misses[p]--
	} else if failure.Kind == Unavailable {
		c.outage = failure
		c.retryAt = time.Now().Add(retryInterval)
	}
}

// namedText is a schema under the name by which others import it.
type namedText struct{ name, text string }

// closure is all that a schema refers to. A schema comes after those that it needs.
type closure struct {
	texts []namedText
	seen  map[sr.SchemaReference]bool
	bytes int
}

// loadLocked fetches and compiles a schema. It needs sourceMu.
func (c *cache) loadLocked(id ID) (codec, *Failure) {
	s, err := c.source.byID(c.ctx, id)
	if errors.Is(err, errNotFound) {
		return nil, failf(UnknownSchema, "unknown schema ID %s: %s does not have it, so check which registry the "+
			"producer uses", id, c.source)
	}
	if failure, ok := errors.AsType[*Failure](err); ok && failure.Kind == UnknownSchema {
		return nil, failf(UnknownSchema, "unknown schema ID %s: %v", id, failure)
	}
	refs := &closure{seen: map[sr.SchemaReference]bool{}}
	if err == nil && s.Type != sr.TypeJSON {
		err = c.addReferencesLocked(refs, s)
	}
	if _, isInvalid := errors.AsType[*Failure](err); err != nil && !isInvalid {
		return nil, &Failure{Kind: Unavailable, Reason: err.Error(), cause: err}
	}
	c.bytes += max(refs.bytes, minCachedBytes)
	var compiled codec
	switch {
	case err != nil:
	case s.Type == sr.TypeAvro:
		compiled, err = compileAvro(s.Schema, refs.texts, "")
	case s.Type == sr.TypeProtobuf:
		compiled, err = compileRegisteredProto(s.Schema, refs.texts)
	default:
		compiled = jsonCodec{}
	}
	if err != nil {
		return nil, failf(InvalidSchema, "schema %s of %s cannot be used: %.500v; pass a corrected file with "+
			"--key-schema or --value-schema", id, c.source, err)
	}
	return compiled, nil
}

var errHugeSchema = failf(InvalidSchema, "it exceeds %d bytes or %d references", maxSchemaBytes, maxReferences)

func (c *cache) addReferencesLocked(to *closure, s sr.Schema) error {
	to.bytes += sizeOf(s)
	if to.bytes > maxSchemaBytes || len(to.seen) > maxReferences {
		return errHugeSchema
	}
	for _, ref := range s.References {
		if to.seen[ref] {
			continue
		}
		to.seen[ref] = true
		at := version{ref.Subject, ref.Version}
		target, isCached := c.referenced[at]
		if !isCached {
			var err error
			if target, err = c.source.byVersion(c.ctx, at); errors.Is(err, errNotFound) {
				return failf(InvalidSchema, "it refers to %s, which is missing", at)
			} else if err != nil {
				return err
			}
			c.referenced[at] = target
			c.bytes += sizeOf(target)
		}
		if err := c.addReferencesLocked(to, target); err != nil {
			return err
		}
		to.texts = append(to.texts, namedText{ref.Name, target.Schema})
	}
	return nil
}

func (v version) String() string { return fmt.Sprintf("version %d of subject %s", v.number, v.subject) }

// sizeOf estimates the memory of a schema before it is compiled.
func sizeOf(s sr.Schema) int {
	const overhead = 100
	size := overhead + len(s.Schema)
	for _, ref := range s.References {
		size += overhead + len(ref.Name) + len(ref.Subject)
	}
	return size
}
