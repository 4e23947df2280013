package node

import (
	"chronik.dev/chronik/broker/config"
	"chronik.dev/chronik/broker/metadata/acl"
)

// ACLRules returns the rules that a node with these settings enforces, or nil if ACLs are disabled.
func ACLRules(cfg *config.Config, list *acl.List) *acl.Rules {
	// A node does not start with ACLs and no such setting, but the first ACL may arrive while it runs.
	if !cfg.ACLsEnabled() && (list.Len() == 0 || !cfg.IsAuthorizerUnset()) {
		return nil
	}
	rules := &acl.Rules{List: list, SuperUsers: map[string]bool{}, AllowIfNoACL: cfg.AllowEveryoneIfNoACL()}
	for _, user := range cfg.SuperUsers() {
		rules.SuperUsers[user] = true
	}
	return rules
}
