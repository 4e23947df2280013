package condition

import (
	"fmt"
	"time"

	"chronik.dev/chronik/internal/advice"
	"chronik.dev/chronik/internal/humanize"
)

// maxWarningPeriod limits how long before its expiry a certificate causes a warning.
const maxWarningPeriod = 30 * 24 * time.Hour

// Certificate describes the certificate that a listener presents.
type Certificate struct {
	Listener, Subject   string
	NotBefore, NotAfter time.Time
	Inline              bool // it is the value of a setting, and not in a file
	ForPeers            bool // the listener is the one for other nodes
}

// WarningPeriod returns how long before its expiry a certificate causes a warning. Tools such as cert-manager renew a
// certificate when a third of its lifetime is left, so a renewal is overdue at a quarter.
func WarningPeriod(lifetime time.Duration) time.Duration { return min(lifetime/4, maxWarningPeriod) }

// Problem returns a condition if the certificate has expired or expires soon. Otherwise due is false. The caller sets
// the node.
func (c Certificate) Problem(now time.Time) (found Condition, due bool) {
	next := advice.Manual("replace the certificate file; no restart is needed")
	effect := "clients that verify it cannot connect"
	switch {
	case c.ForPeers:
		next = advice.Manual("replace the files of chronik.peer.tls.cert and .key, and of .ca if the CA is what " +
			"expires; no restart is needed")
		effect = "nodes cannot reconnect to each other, and a member of a cluster cannot restart"
	case c.Inline:
		next = advice.Manual("replace ssl.keystore.certificate.chain and ssl.keystore.key in the settings, and " +
			"restart the node")
	}
	subject := fmt.Sprintf("the certificate of listener %s (%s)", c.Listener, advice.Escape(c.Subject))
	at := c.NotAfter.UTC().Format("2006-01-02 15:04 UTC")
	switch left := c.NotAfter.Sub(now); {
	case left <= 0:
		return New(CertificateExpired, 0, 1, next, "%s expired at %s, so %s", subject, at, effect), true
	case left < WarningPeriod(c.NotAfter.Sub(c.NotBefore)):
		remaining := humanize.Duration(left.Seconds())
		if days := int(left.Hours() / 24); days >= 2 {
			remaining = humanize.Count(days, "day")
		}
		return New(CertificateExpiring, 0, 1, next, "%s expires in %s, at %s", subject, remaining, at), true
	}
	return Condition{}, false
}

// TrustStep is the next step for nodes that reject each other's certificates.
var TrustStep = advice.Manual("give each node a valid certificate of a CA that is in chronik.peer.tls.ca of all " +
	"nodes; no restart is needed")

// RejectedCertificate returns the problem of a node whose TLS handshakes with some running nodes fail.
func RejectedCertificate(nodes []int32, cause error) Condition {
	return New(CertificateRejected, 0, len(nodes), TrustStep, "new connections to %s fail: %s", NameNodes(nodes),
		advice.Escape(cause.Error()))
}
