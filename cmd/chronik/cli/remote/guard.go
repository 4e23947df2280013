package remote

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"chronik.dev/chronik/broker/security/dial"
	"chronik.dev/chronik/client/session"
	"chronik.dev/chronik/cmd/chronik/cli/contexts"
	"chronik.dev/chronik/cmd/chronik/cli/endpoints"
	"chronik.dev/chronik/cmd/chronik/cli/output"
	"chronik.dev/chronik/internal/advice"
	"chronik.dev/chronik/internal/exit"
)

// identifyTimeout limits the request for the ID of a context's cluster, and the lookup of a host name.
const identifyTimeout = 2 * time.Second

// Cluster identifies a cluster that has responded.
type Cluster struct {
	ID        string   // empty if the cluster does not tell
	Addresses []string // of its brokers and admin endpoints
}

// DescribeBrokers returns the cluster of a session.
func DescribeBrokers(s *session.Session) (Cluster, error) {
	id, brokers, err := s.ListBrokers()
	if err != nil {
		return Cluster{}, s.RequestError("read the cluster ID", err)
	}
	c := Cluster{ID: id, Addresses: strings.Split(s.Address, ",")}
	for _, b := range brokers {
		c.Addresses = append(c.Addresses, net.JoinHostPort(b.Host, strconv.Itoa(int(b.Port))))
	}
	return c, nil
}

// DescribeAddress returns the cluster of a broker.
func DescribeAddress(ctx context.Context, address string, dialer *dial.Dialer, timeout time.Duration) (Cluster, error) {
	s, err := session.Open(ctx, session.Config{
		Address: address, Dialer: dialer, Timeout: timeout, SoftwareVersion: SoftwareVersion(),
	})
	if err != nil {
		return Cluster{}, err
	}
	defer s.Close()
	return DescribeBrokers(s)
}

// DescribeEndpoint returns the cluster of an admin endpoint.
func DescribeEndpoint(e *endpoints.Endpoint) Cluster {
	c := Cluster{Addresses: []string{e.Address}}
	host, _, _ := net.SplitHostPort(e.Client.Address)
	for _, row := range e.Nodes {
		c.ID = cmp.Or(c.ID, row.ClusterID)
		// A node may know itself only by a loopback address, which means another node on any other host.
		for _, address := range append([]string{row.Admin}, row.Kafka...) {
			if name, _ := splitAddress(address); isLocalName(host) || !isLocalName(name) {
				c.Addresses = append(c.Addresses, address)
			}
		}
	}
	return c
}

// FindClusterID asks the cluster of a context for its ID, with the context's own credentials. It returns "" if the
// cluster does not respond at once.
func FindClusterID(ctx context.Context, name string, settings contexts.Settings) string {
	// The request must not change the scope or the output of the running command.
	ctx, cancel := context.WithTimeout((&output.App{Host: output.HostOf(ctx)}).Context(ctx), identifyTimeout)
	defer cancel()
	if address := settings.BootstrapAddress(); address != "" {
		dialer, err := dial.Load(settings.CommandConfig, output.PasswordPrompt(false))
		if err != nil {
			return ""
		}
		dialer.Dial = output.HostOf(ctx).Dial
		c, _ := DescribeAddress(ctx, address, dialer, identifyTimeout) // after an error, the ID is empty
		return c.ID
	}
	e, _ := endpoints.NewLocator(ctx, contexts.Target{Settings: settings, Context: name}).SkipFiles().FindWaiting()
	if e == nil {
		return ""
	}
	defer e.Close()
	return DescribeEndpoint(e).ID
}

// CheckUnguarded returns an error if the cluster that a command is about to change is that of a read-only context,
// however the command has named it. Only another context for the same cluster allows the change. describe is called
// only if there is a read-only context.
func CheckUnguarded(ctx context.Context, target contexts.Target, describe func() (Cluster, error)) error {
	if err := target.CheckWritable(); err != nil || (target.Context != "" && !target.IsRedirected) {
		return err
	}
	reason, name, err := findGuard(ctx, target.Context, describe)
	if name == "" {
		return err
	}
	return exit.Refusedf("refused: this %s; nothing was changed. Pass --context with another context for this "+
		"cluster, or allow changes with %s", reason, adviseReadWrite(name))
}

// CheckSourceUnguarded is CheckUnguarded for the source of a mirror that is about to write to it.
func CheckSourceUnguarded(ctx context.Context, describe func() (Cluster, error)) error {
	reason, name, err := findGuard(ctx, "", describe)
	if name == "" {
		return err
	}
	return exit.Refusedf("refused: the mirror would write to its source, and that %s; nothing was changed. Allow "+
		"changes with %s", reason, adviseReadWrite(name))
}

func adviseReadWrite(name string) string {
	return advice.Command("context set", name).Switch("--read-write").Quoted()
}

// findGuard returns the read-only context of a cluster, and a predicate that says so. It returns no name if the cluster
// is that of the writable context with the name exempt.
func findGuard(
	ctx context.Context, exempt string, describe func() (Cluster, error),
) (reason, name string, err error) {
	f, err := contexts.LoadFile()
	if err != nil {
		return "", "", err
	}
	guards := slices.DeleteFunc(f.Names(), func(name string) bool { return !f.Contexts[name].ReadOnly })
	if len(guards) == 0 {
		return "", "", nil
	}
	cluster, err := describe()
	if err != nil {
		return "", "", err
	}
	if exempt != "" && slices.Contains([]comparison{sameCluster, sameAddress}, cluster.compare(ctx, f, exempt)) {
		return "", "", nil
	}
	results := make([]comparison, len(guards))
	var requests sync.WaitGroup
	for i, name := range guards {
		requests.Go(func() { results[i] = cluster.compare(ctx, f, name) })
	}
	requests.Wait()
	if i := slices.Index(results, sameCluster); i >= 0 {
		return "is the cluster of context " + guards[i] + ", which is read-only", guards[i], nil
	}
	if i := slices.Index(results, sameAddress); i >= 0 {
		return "has another cluster ID than the read-only context " + guards[i] + ", but its address, as after a " +
			"restore", guards[i], nil
	}
	for i, name := range guards {
		if results[i] == unknownCluster {
			output.WarnEach(ctx, []string{fmt.Sprintf("a cluster ID is unknown, so only the addresses show that this "+
				"is not the cluster of the read-only context %s; while that cluster responds, %s stores its ID", name,
				advice.Command("context set", name).Switch("--read-only").Quoted())})
		}
	}
	return "", "", nil
}

// comparison is the result of comparing a cluster with that of a context.
type comparison int

const (
	otherCluster comparison = iota
	sameCluster
	sameAddress    // the IDs differ
	unknownCluster // the addresses differ, and one of the IDs is unknown
)

// compare tells whether a context stands for the cluster. The addresses count besides the ID, because a cluster that
// is restored at the same addresses has a new ID.
func (c Cluster) compare(ctx context.Context, f *contexts.File, name string) comparison {
	settings, _ := f.Lookup(name) // the name is one of the file
	if c.ID != "" && settings.ClusterID == c.ID {
		return sameCluster
	}
	own := expandAddresses(ctx, c.Addresses)
	named := expandAddresses(ctx, strings.Split(settings.BootstrapAddress()+","+settings.Admin, ","))
	if slices.ContainsFunc(named, func(address string) bool { return slices.Contains(own, address) }) {
		if c.ID != "" && settings.ClusterID != "" {
			return sameAddress
		}
		return sameCluster
	}
	if c.ID == "" {
		return unknownCluster
	} else if settings.ClusterID != "" {
		return otherCluster
	}
	switch FindClusterID(ctx, name, settings) {
	case "":
		return unknownCluster
	case c.ID:
		return sameCluster
	}
	return otherCluster
}

// expandAddresses returns each address as HOST:PORT, and with the IP addresses of its host.
func expandAddresses(ctx context.Context, addresses []string) (all []string) {
	ctx, cancel := context.WithTimeout(ctx, identifyTimeout)
	defer cancel()
	for _, address := range addresses {
		host, port := splitAddress(address)
		if host == "" {
			continue
		}
		all = append(all, net.JoinHostPort(strings.ToLower(host), port))
		found, _ := output.HostOf(ctx).Lookup(ctx, "ip", host) // a name that does not resolve is compared as text
		for _, ip := range found {
			all = append(all, net.JoinHostPort(ip.Unmap().String(), port))
		}
	}
	return all
}

// splitAddress splits an address that may have a scheme or a protocol. Both results are empty if it is invalid.
func splitAddress(address string) (host, port string) {
	if _, rest, hasScheme := strings.Cut(address, "://"); hasScheme {
		address = rest
	}
	host, port, _ = net.SplitHostPort(strings.TrimSuffix(strings.TrimSpace(address), "/"))
	return host, port
}

func isLocalName(host string) bool { return host == "localhost" || net.ParseIP(host).IsLoopback() }
