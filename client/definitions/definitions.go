// Package definitions keeps topics, settings, ACLs and quotas in files. It serves `chronik cluster export` and
// `chronik cluster apply`.
//
// A Set is read from YAML files with a Reader, or from a cluster with Export. NewPlan compares a Set with a cluster,
// and Plan.Apply makes the changes. No state is stored, so a new plan has exactly what an interrupted one has left.
package definitions

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kadm"

	"chronik.dev/chronik/broker/metadata/acl"
	"chronik.dev/chronik/client/acltext"
	"chronik.dev/chronik/client/quotatext"
	"chronik.dev/chronik/internal/advice"
)

// The sections of a file.
const (
	ClusterSettings = "cluster-settings"
	Topics          = "topics"
	ACLs            = "acls"
	Quotas          = "quotas"
)

// Sections lists the sections in the order in which they are written.
var Sections = []string{ClusterSettings, Topics, ACLs, Quotas}

// Set holds definitions. A nil map is a section that no file has, about which a plan says nothing.
type Set struct {
	cluster map[string]setting
	topics  map[string]*topic
	acls    map[acl.Binding]place
	quotas  map[string]*quota // by entityKey
	keep    exemptions
}

// place is a line of a file. It is zero for what was read from a cluster.
type place struct {
	file string
	line int
}

func (p place) String() string {
	if p.file == "" {
		return ""
	}
	return fmt.Sprintf("%s:%d", advice.Escape(p.file), p.line)
}

// setting is a value in the form that canonicalValue returns.
type setting struct {
	value string
	at    place
}

type topic struct {
	partitions, replicas int // 0 leaves the number to the cluster
	settings             map[string]setting
	at                   place
}

type quota struct {
	entity kadm.ClientQuotaEntity
	rates  map[string]float64 // by Kafka's names
	at     place
}

func entityKey(e kadm.ClientQuotaEntity) string { return fmt.Sprintf("%q", quotatext.EntityWords(e)) }

// Prefixes select the topics, ACLs and quotas of one team or application.
type Prefixes []string

func (p Prefixes) coverName(name string) bool {
	return slices.ContainsFunc(p, func(prefix string) bool { return strings.HasPrefix(name, prefix) })
}

// coverACL goes by the resource, and not by the principal, because the owner of a topic decides who may use it.
func (p Prefixes) coverACL(b acl.Binding) bool {
	return isPrunable(b.Resource) && p.coverName(b.Name)
}

func isPrunable(kind acl.Resource) bool {
	return kind == acl.Topic || kind == acl.Group || kind == acl.TransactionalID
}

// coverQuota goes by the user, or by the client ID if the entity has no user.
func (p Prefixes) coverQuota(e kadm.ClientQuotaEntity) bool {
	return e[0].Type != "ip" && e[0].Name != nil && p.coverName(*e[0].Name)
}

func resourceOf(b acl.Binding) acltext.Resource {
	return acltext.Resource{Kind: b.Resource, Pattern: b.Pattern, Name: b.Name}
}

// canonicalACL returns a binding of a cluster as it is read back from a file. It fails for one that a file cannot
// have.
func canonicalACL(b acl.Binding) (acl.Binding, error) {
	words := []string{
		acltext.FormatPrincipal(b.Principal), acltext.FormatOperation(b.Operation), resourceOf(b).String(),
	}
	selection, err := acltext.ParseSelection(words, true)
	if err != nil {
		return b, err
	}
	parsed, err := expandACL(selection, acltext.Roles{}, b.Permission, b.Host)
	b.Host = acltext.JavaHost(b.Host)
	if err == nil && !slices.Equal(parsed, []acl.Binding{b}) {
		err = fmt.Errorf("%q would be read as another ACL", words)
	}
	return b, err
}

// expandACL returns the bindings of an entry. The reader and the export share it, so that every export can be read.
func expandACL(s acltext.Selection, roles acltext.Roles, p acl.Permission, host string) ([]acl.Binding, error) {
	all, err := s.Bindings(roles, p, host)
	for _, b := range all {
		if reason := b.RejectionReason(); reason != "" {
			return nil, errors.New(reason)
		}
	}
	return all, err
}

// parseEntity returns the entity of a quota. The reader and the export share it.
func parseEntity(words []string) (kadm.ClientQuotaEntity, error) {
	entity, rest, err := quotatext.ParseEntity(words)
	switch {
	case err != nil:
		return nil, err
	case len(rest) > 0 || len(entity) == 0:
		return nil, errors.New("entity must be user:NAME, client:ID, address:IP, users, clients or addresses, or a " +
			"list of a user and a client")
	}
	return entity, quotatext.CheckEntity(entity)
}

func describeACL(b acl.Binding) string { return acltext.Sentences([]acl.Binding{b})[0] }
