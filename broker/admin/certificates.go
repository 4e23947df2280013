package admin

import (
	"fmt"
	"time"

	"chronik.dev/chronik/broker/condition"
	"chronik.dev/chronik/internal/advice"
)

// expiryWarningPeriod is how long before its expiry a certificate causes a warning.
const expiryWarningPeriod = 30 * 24 * time.Hour

// PeerListener is the name under which the listener for other nodes is reported.
const PeerListener = "PEER"

// CertificateSource holds a certificate that may be replaced at any time.
type CertificateSource interface {
	// Expires returns the certificate's subject and expiry time.
	Expires() (subject string, until time.Time)
}

// CertificateOf describes a listener's current certificate.
func CertificateOf(listener string, e CertificateSource) Certificate {
	subject, until := e.Expires()
	c := Certificate{Listener: listener, Subject: subject, NotAfter: until.UnixMilli()}
	if source, ok := e.(interface{ IsInline() bool }); ok {
		c.Inline = source.IsInline()
	}
	return c
}

// Certificate describes the certificate that a listener presents.
type Certificate struct {
	Listener string `json:"listener"` // a Kafka listener's name, ADMIN or PEER
	Subject  string `json:"subject"`
	NotAfter int64  `json:"valid_until"` // Unix milliseconds
	// Inline is set if the certificate is the value of a setting, and not in a file.
	Inline bool `json:"inline,omitempty"`
}

// Condition returns a condition if the certificate has expired or expires within 30 days. Otherwise due is false.
func (c *Certificate) Condition(now time.Time) (found condition.Condition, due bool) {
	until := time.UnixMilli(c.NotAfter)
	left := until.Sub(now)
	prefix := fmt.Sprintf("the certificate of listener %s (%s)", c.Listener, advice.Escape(c.Subject))
	at := until.UTC().Format("2006-01-02 15:04 UTC")
	found = condition.Condition{Count: 1, Next: "replace the certificate file; no restart is needed"}
	effect := "clients that verify it cannot connect"
	if c.Inline {
		found.Next = "replace ssl.keystore.certificate.chain and ssl.keystore.key in the settings, and restart the node"
	}
	if c.Listener == PeerListener {
		found.Next = "replace the files of chronik.peer.tls.cert and .key, and of .ca if the CA is what expires; no " +
			"restart is needed"
		effect = "nodes cannot reconnect to each other, and this node cannot restart"
	}
	switch {
	case left <= 0:
		found.Kind, found.Level = condition.CertificateExpired, condition.Critical
		found.Text = fmt.Sprintf("%s expired at %s, so %s", prefix, at, effect)
	case left < expiryWarningPeriod:
		found.Kind, found.Level = condition.CertificateExpiring, condition.Warning
		found.Text = fmt.Sprintf("%s expires in %s, at %s", prefix, formatDuration(left), at)
	default:
		return condition.Condition{}, false
	}
	return found, true
}

// ExpiryWarning returns the result of Condition as a diagnostic whose text includes the next step.
func (c *Certificate) ExpiryWarning(now time.Time) (r Diagnostic, due bool) {
	found, due := c.Condition(now)
	if !due {
		return Diagnostic{}, false
	}
	found.Text, found.Next = found.Text+": "+found.Next, ""
	return diagnosticOf(found), true
}

// certificates returns the certificates of the process's listeners.
func (s *Server) certificates() []Certificate {
	if s.process == nil {
		return nil
	}
	return s.process.Certificates()
}

var descCertificate = desc("certificate_expiry_timestamp_seconds",
	"Unix time at which a listener's certificate expires. PEER is the listener for other nodes.", "listener")

func (m metricSink) addCertificates(all []Certificate) {
	for _, c := range all {
		m.gauge(descCertificate, float64(c.NotAfter)/1000, c.Listener)
	}
}
