package endpoints

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"strings"
	"sync"

	"github.com/twmb/franz-go/pkg/kadm"

	"chronik.dev/chronik/broker/config"
	"chronik.dev/chronik/broker/security/certs"
	"chronik.dev/chronik/broker/security/dial"
	"chronik.dev/chronik/client/adminapi"
	"chronik.dev/chronik/cmd/chronik/cli/contexts"
	"chronik.dev/chronik/cmd/chronik/cli/localnode"
	"chronik.dev/chronik/cmd/chronik/cli/output"
	"chronik.dev/chronik/cmd/chronik/cli/usage"
	"chronik.dev/chronik/internal/host"
	"chronik.dev/chronik/internal/textfile"
	"chronik.dev/chronik/internal/userfile"
	"chronik.dev/chronik/internal/vfs"
)

// Access names the files with the credentials for admin endpoints. Each may be empty.
type Access struct {
	CA, TokenFile, CommandConfig string
	NoPrompt                     bool // fail instead of prompting for a password
	Dial                         host.DialFunc

	fs    vfs.FS          // see adminapi.AccessConfig
	local *localnode.Node // its CAs apply if no file names others
	tls   *tls.Config     // loaded only once, because loading may prompt for a password
	token func() (string, error)
	hosts *clusterHosts

	serverNames map[string]string // see adminapi.AccessConfig
}

// NewAccess returns the credentials of a target.
func NewAccess(ctx context.Context, target contexts.Target) Access {
	return Access{
		CA: target.AdminCA, TokenFile: target.AdminTokenFile, CommandConfig: target.CommandConfig,
		Dial: output.HostOf(ctx).Dial, fs: output.HostOf(ctx).FS, local: target.Local,
		hosts: newClusterHosts(ctx, target),
	}
}

// ResolveGuesses is Resolve for addresses that neither the user nor the cluster has named. They get no token.
func (o *Access) ResolveGuesses(addresses []string) (adminapi.AccessConfig, error) {
	access, err := o.Resolve(addresses)
	access.IsForeign = func(string) bool { return true }
	return access, err
}

// AddBrokers records on which hosts the cluster runs.
func (o *Access) AddBrokers(brokers kadm.BrokerDetails) {
	for _, b := range brokers {
		o.hosts.add(b.Host)
	}
}

// Resolve returns the TLS configuration and the token for the endpoints. It also strips the scheme from each
// element of addresses, leaving HOST:PORT.
func (o *Access) Resolve(addresses []string) (access adminapi.AccessConfig, err error) {
	access.Dial, access.FS = o.Dial, o.fs
	ca := o.CA
	token := o.TokenFile
	for i, address := range addresses {
		host, secure := strings.CutPrefix(address, "https://")
		host, plain := strings.CutPrefix(host, "http://")
		if secure = !plain && (secure || ca != ""); i > 0 && secure != (access.TLS != nil) {
			return access, usage.Errorf(
				"HTTP and HTTPS endpoints cannot be mixed; prefix all of them with https://, or none")
		}
		addresses[i] = strings.TrimSuffix(host, "/")
		if secure && o.tls == nil {
			if o.tls, err = dial.LoadTLS(o.CommandConfig, output.PasswordPrompt(!o.NoPrompt)); err != nil {
				return access, err
			}
			if o.local != nil {
				o.addLocalTLS()
			}
		}
		if secure {
			access.TLS = o.tls
			access.ServerNames = o.serverNames
		}
	}
	if ca != "" && access.TLS != nil {
		if access.TLS.RootCAs, err = certs.LoadAuthorities(config.Store{Location: ca}); err != nil {
			return access, fmt.Errorf("--admin-ca: %w", err)
		}
	}
	if token == "" && o.token == nil && o.local != nil {
		o.token = o.local.LoadMemberProof()
	}
	if token == "" && o.token == nil {
		return access, nil
	}
	if o.token == nil {
		// A file is read for each request, so that the token can be replaced. A pipe can be read only once.
		o.token = func() (string, error) { return readToken(token) }
		if !dial.IsRegularFile(token) {
			o.token = sync.OnceValues(o.token)
		}
	}
	if o.local != nil && access.TLS == nil && o.Dial != nil {
		access.Dial = o.local.GuardDial(o.Dial)
	}
	access.Token = o.token
	access.IsForeign = o.hosts.isForeign
	_, err = o.token()
	if o.local != nil && errors.Is(err, fs.ErrPermission) {
		err = fmt.Errorf("%w; run the command with sudo", err)
	}
	return access, err
}

// addLocalTLS completes the TLS configuration from the files of this host's node.
func (o *Access) addLocalTLS() {
	if o.tls.RootCAs == nil {
		o.tls.RootCAs = o.local.LoadAuthorities()
	}
	if len(o.tls.Certificates) == 0 && o.tls.GetClientCertificate == nil {
		o.tls.Certificates = o.local.LoadClientCertificates()
	}
	identity := o.local.LoadIdentity()
	if identity == nil {
		return
	}
	// The endpoint may listen at an address that its certificate does not name, such as the loopback address. It must
	// then prove a name of that certificate.
	address := strings.TrimPrefix(o.local.AdminAddress(), "https://")
	name, _, _ := net.SplitHostPort(address)
	leaf, err := x509.ParseCertificate(identity.Certificate[0])
	if err == nil && leaf.VerifyHostname(name) != nil && len(leaf.DNSNames) > 0 {
		o.serverNames = map[string]string{address: strings.Replace(leaf.DNSNames[0], "*", "node", 1)}
	}
}

// readToken reads a token file, which must contain a single word.
func readToken(file string) (string, error) {
	text, err := userfile.AdminToken.Read(vfs.OS, file)
	if err == nil {
		text, err = textfile.DecodeAll(text)
	}
	if err != nil {
		return "", fmt.Errorf("cannot read the token: %w", err)
	}
	token := strings.TrimSpace(string(text))
	if token == "" || strings.ContainsFunc(token, func(r rune) bool { return r <= ' ' || r > '~' }) {
		return "", usage.Errorf(
			"%s does not contain a token, which must be a single word of printable ASCII characters", file)
	}
	return token, nil
}
