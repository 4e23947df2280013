package broker

import (
	"context"
	"fmt"

	"github.com/twmb/franz-go/pkg/kerr"

	"chronik.dev/chronik/broker/metadata/acl"
	"chronik.dev/chronik/broker/node"
	"chronik.dev/chronik/internal/advice"
)

// protectCopy keeps the records of a topic from gaining readers under another name. It returns the ACLs that the name
// needs, as text, and with apply adds them.
func (b *Broker) protectCopy(ctx context.Context, original, name string, apply bool) (added []string, _ error) {
	rules := node.ACLRules(b.Config(), b.Image().ACLs)
	if rules == nil || original == "" || original == name {
		return nil, nil
	}
	adds, isPossible := rules.ProtectCopy(original, name)
	if !isPossible {
		return nil, node.Errorf(kerr.PolicyViolation, "an ACL for %s would let users read topic %s who may not read "+
			"topic %s; choose a name that this ACL does not match, which %s shows", acl.Everyone, name, original,
			advice.Command("acl list").Quoted())
	}
	for _, a := range adds {
		added = append(added, fmt.Sprintf("%v %v for %s from host %s", a.Permission, a.Operation, a.Principal, a.Host))
	}
	if !apply || len(adds) == 0 {
		return added, nil
	}
	if err := b.ChangeACLs(ctx, adds, nil); err != nil {
		return nil, err
	}
	b.env.Logger.Info("ACLs added, so that a copy gains no readers", "topic", name, "original", original, "acls", added)
	return added, nil
}
