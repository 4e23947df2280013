package acltext

import (
	"strings"
	"testing"

	"chronik.dev/chronik/broker/metadata/acl"
)

func TestListsAndSlipsAreNoNames(t *testing.T) {
	// Each key is a principal and a resource. The value is a part of the error, or empty if the names are accepted.
	for words, want := range map[[2]string]string{
		{"app1, app2", "cluster"}:               "is a list",
		{"User:app1;User:app2", "cluster"}:      "is a list",
		{"app1\napp2", "cluster"}:               "is a list",
		{"app1,", "cluster"}:                    "is a list",
		{"{app1,app2}", "cluster"}:              "is a list",
		{"User:CN=a,O=b User:CN=c", "cluster"}:  "is a list",
		{"User:CN=a,O=b\n", "cluster"}:          "ends with a line break",
		{"User: app", "cluster"}:                "white space",
		{"app\u00a0", "cluster"}:                "white space",
		{"CN=a, O=b", "cluster"}:                "white space after a comma",
		{"${APP_USER}", "cluster"}:              "not expanded",
		{"['a','b']", "cluster"}:                "is a list",
		{"$(APP)", "cluster"}:                   "not expanded",
		{"$APP_USER2", "cluster"}:               "not expanded",
		{"<no value>", "cluster"}:               "not expanded",
		{"User:User:a", "cluster"}:              "prefix once",
		{"O'Brien", "cluster"}:                  "",
		{"team-*", "cluster"}:                   "no prefixes",
		{"caf\xe9", "cluster"}:                  "not UTF-8",
		{"app", "group:audit, topic:payroll"}:   "is a list",
		{"app", "group:audit topic:payroll"}:    "is a list",
		{"app", "txn:a*,b*"}:                    "is a list",
		{"app", "group:*-prod"}:                 "no wildcard",
		{"*", "group:*"}:                        "",
		{"Jane Doe", "group:nightly report"}:    "",
		{`CN=Doe\, Jane,O=Shop Inc`, "cluster"}: "",
		{"CN=*.example.org,O=b", "cluster"}:     "",
		{"User:spiffe://shop/ns/a", "txn:a:b*"}: "",
		{"HOST$", `group:a\*`}:                  "",
	} {
		for _, permission := range []acl.Permission{acl.Allow, acl.Deny} {
			s, err := ParseSelection([]string{words[0], "describe", words[1]}, true)
			if err == nil {
				_, err = s.Bindings(Roles{}, permission, acl.Wildcard)
			}
			if (err == nil) != (want == "") || (err != nil && !strings.Contains(err.Error(), want)) {
				t.Errorf("%v for %q gave the error %v, want %q", permission, words, err, want)
			}
		}
	}
}
