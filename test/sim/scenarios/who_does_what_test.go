package scenarios

import (
	"context"
	"encoding/json"
	"fmt"
	"math"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/scram"

	"chronik.dev/chronik/client/hotkeys"
	"chronik.dev/chronik/cmd/chronik/cli/clitest"
	"chronik.dev/chronik/test/sim/world"
)

const saslPort = 9094

// sharedCluster has ACLs. Applications authenticate at saslPort, and commands are the super user ANONYMOUS.
type sharedCluster struct {
	*world.Cluster
	w *world.World
}

func startSharedCluster(w *world.World, nodes int, settings ...string) sharedCluster {
	c := w.NewCluster(nodes, slices.Concat(clitest.Settings, settings, []string{
		"authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer", "super.users=User:ANONYMOUS",
		"sasl.enabled.mechanisms=SCRAM-SHA-256",
	})...)
	for _, m := range c.Machines {
		m.Settings = append(m.Settings,
			"listeners=PLAINTEXT://"+m.Address(world.KafkaPort)+",SASL_PLAINTEXT://"+m.Address(saslPort))
	}
	c.Start()
	c.AwaitHealthy()
	c.MustRun("topic create clicks --partitions 3")
	return sharedCluster{c, w}
}

func (c sharedCluster) setPassword(user, password string) {
	c.w.Must(c.w.Exec(world.Command{Line: "user set " + user + " --bootstrap " + c.Bootstrap(), Stdin: password}).Err())
	time.Sleep(time.Second) // until all nodes have it
}

func (c sharedCluster) connect(user, password, id string, options ...kgo.Opt) *kgo.Client {
	return c.Client(append(options, kgo.SeedBrokers(c.Machines[0].Address(saslPort)), kgo.ClientID(id),
		kgo.SASL(scram.Auth{User: user, Pass: password}.AsSha256Mechanism()))...)
}

// expect runs a command, and returns its output, in which each pattern must match.
func (c sharedCluster) expect(line string, patterns ...string) string {
	c.w.Helper()
	out := c.Run(line).Output()
	for _, p := range patterns {
		if !regexp.MustCompile("(?m)" + p).MatchString(out) {
			c.w.Fatalf("%s printed\n%s\nwant a match of %s", line, out, p)
		}
	}
	return out
}

func TestWhoFloods(t *testing.T) {
	t.Parallel()
	clitest.Run(t, 1, func(w *world.World) {
		c := startSharedCluster(w, 3)
		c.MustRun("topic create orders")
		c.MustRun("acl allow * all topic:* group:*")
		c.MustRun("quota set user:analytics produce=10KiB/s")
		c.setPassword("analytics", "p")
		c.setPassword("shop", "p")
		produce := func(client *kgo.Client, topic string, size int, pause time.Duration) {
			for i := 0; w.Context().Err() == nil; i++ {
				r := &kgo.Record{Topic: topic, Key: fmt.Append(nil, i), Value: make([]byte, size)}
				client.TryProduce(context.Background(), r, nil)
				time.Sleep(pause)
			}
		}
		uncompressed := kgo.ProducerBatchCompression(kgo.NoCompression())
		go produce(c.connect("analytics", "p", "tracker", uncompressed, kgo.MaxBufferedRecords(20)), "clicks", 10_000,
			50*time.Millisecond)
		go produce(c.connect("shop", "p", "web", uncompressed), "orders", 2000, time.Second)
		reader := c.connect("shop", "p", "report", kgo.ConsumeTopics("clicks"), kgo.ConsumerGroup("reports"))
		go func() {
			for w.Context().Err() == nil {
				reader.PollFetches(w.Context())
			}
		}()
		time.Sleep(45 * time.Second)

		c.expect("client list", `^ tracker +analytics +\S+ +clicks +\S+ KiB/s +0 B/s +produce=10KiB/s +\d{2,3} % +- *$`,
			`^ web +shop +\S+ +orders +[12]\.\d KiB/s +0 B/s +- +- +- *$`, `^ report +shop +\S+ +clicks +0 B/s +\S+ KiB/s`,
			`(?s)tracker.*web`)
		if out := c.expect("client list --topic orders", "web"); strings.Contains(out, "tracker") {
			w.Fatalf("the clients of orders are\n%s\nwant only web", out)
		}
		if out := c.expect("client list --user analytics", "tracker"); strings.Contains(out, "web") {
			w.Fatalf("the clients of analytics are\n%s\nwant only tracker", out)
		}
		c.expect("topic describe clicks --traffic", `^written by:\n  tracker \(user analytics at \S+\): \S+ KiB/s\n`+
			`read by:\n  report \(user shop at \S+\): \S+ KiB/s\n  incomplete: .*recent start.*\ngroups: reports$`)
		c.expect("top --once --screen clients", `tracker .*clicks .* \d{2,3} %`)

		// A node that does not respond makes the list incomplete, and not shorter.
		w.Cut(nil, c.Machines[2])
		c.expect("client list --timeout 5s", "tracker", `^incomplete: cannot list the clients on node 3`)
	})
}

func TestLockedOutApplication(t *testing.T) {
	t.Parallel()
	clitest.Run(t, 1, func(w *world.World) {
		c := startSharedCluster(w, 3)
		c.setPassword("invoicing", "new")
		keepTrying := func(user string) {
			for range 8 {
				client := c.connect(user, "old", "job")
				if client.Ping(world.Within(20*time.Second)) == nil {
					w.Fatalf("user %s has authenticated with a wrong password", user)
				}
				client.Close()
				time.Sleep(3 * time.Second)
			}
		}
		keepTrying("hunter2")
		if out := c.expect("doctor", "^healthy"); strings.Contains(out, "locked out") {
			w.Fatalf("after failures of an unknown user, doctor printed\n%s\nwant no lockout", out)
		}
		keepTrying("invoicing")
		shown := c.expect("doctor", "^healthy", `user invoicing is locked out: client "job" at`,
			`next: .*chronik user describe .*invoicing`) +
			c.expect("client list", `\A.*\n job +invoicing .* \d+ locked out *$`, `^ job +\(unknown user\) `) +
			c.expect("user describe invoicing", `^ job +invoicing .* locked out`) +
			c.expect("top --once --screen clients", `job .*locked out`) + c.Machines[0].Log()
		if strings.Contains(shown, "hunter2") {
			w.Fatalf("the name of an unknown user, which may be a password, is shown:\n%s", shown)
		}
		time.Sleep(2 * time.Minute)
		c.expect("client list", `^ job +invoicing .* \d+ *$`)
	})
}

func TestUserIsRemovedWithACLsAndQuotas(t *testing.T) {
	t.Parallel()
	for _, isOpen := range []bool{false, true} {
		t.Run(fmt.Sprint("open=", isOpen), func(t *testing.T) {
			t.Parallel()
			clitest.Run(t, 1, func(w *world.World) { checkUserRemoval(w, isOpen) })
		})
	}
}

func checkUserRemoval(w *world.World, isOpen bool) {
	var settings []string
	if isOpen {
		settings = []string{"allow.everyone.if.no.acl.found=true"}
	}
	c := startSharedCluster(w, 1, settings...)
	c.setPassword("temp", "p")
	c.setPassword("other", "p")
	for _, line := range []string{
		"acl allow temp write topic:clicks", "acl allow * read topic:public*", "acl deny temp read topic:public.pii",
		"quota set user:temp produce=1MiB/s", "quota set user:temp client:x fetch=1MiB/s",
		"quota set user:other produce=2MiB/s",
	} {
		c.MustRun(line)
	}
	write := func(client *kgo.Client) error {
		return client.ProduceSync(world.Within(20*time.Second), &kgo.Record{Topic: "clicks"}).FirstErr()
	}
	temp := c.connect("temp", "p", "app")
	w.Must(write(temp))
	described := []string{
		`^user temp: SCRAM-SHA-256`, `^  temp may write topic clicks`, `^  everyone may read`,
		`^  user temp: produce=1MiB/s`, `^ app +temp +\S+ +clicks`,
	}
	c.expect("user remove temp --with-acls --with-quotas --dry-run", `would be removed \(.*, 1 ACL, 2 quotas\)`,
		`it has \d open connections?; those that use SCRAM end`)
	c.expect("user remove temp --with-acls --with-quotas", "refused")
	c.expect("user describe temp", described...)

	c.expect("user remove temp --yes", `its 2 ACLs and 2 quotas; .*user remove .*temp --with-acls --with-quotas`)
	// A user without credentials, like that of a certificate, still has its access.
	c.expect("user remove temp --yes", `nothing was removed; .*user remove .*temp --with-acls --with-quotas`)
	out := c.expect("user remove temp --with-acls --with-quotas --yes", `^user temp removed \(1 ACL, 2 quotas\)`,
		`^  kept, .*temp must not read topic public.pii`)
	if strings.Contains(out, "added") != isOpen {
		w.Fatalf("the removal printed\n%s\nwant an added denial only if resources without ACLs are open", out)
	}
	time.Sleep(2 * time.Second)
	if temp.Ping(world.Within(20*time.Second)) == nil || write(c.connect("other", "p", "app")) == nil {
		w.Fatalf("after the removal, the removed user is still connected, or another one may write clicks")
	}
	if out := c.MustRun("acl list") + c.expect("quota list", "other"); regexp.MustCompile(
		`temp may|user temp`).MatchString(out) {
		w.Fatalf("the removal has left\n%s\nwant no permission or quota of temp", out)
	}
	c.expect("client list --user temp", `^ app +temp .* \d+( locked out)? *$`) // its failures keep the name
	c.expect("user describe nobody", "no user nobody")
	c.expect("user remove * --with-acls --yes", "stands for everyone")
}

// TestHotKeys has a partition whose few records all have one key. That key is not hot in the topic.
func TestHotKeys(t *testing.T) {
	t.Parallel()
	clitest.Run(t, 1, func(w *world.World) {
		c := startSharedCluster(w, 1)
		c.expect("topic describe clicks --traffic", "^hot keys: none, the topic is empty", "^written by: unknown")
		producer := c.Client(kgo.DefaultProduceTopic("clicks"), kgo.RecordPartitioner(kgo.ManualPartitioner()))
		send := func(partition int32, count int, keyOf func(i int) []byte) {
			var records []*kgo.Record
			for i := range count {
				records = append(records, &kgo.Record{Partition: partition, Key: keyOf(i)})
			}
			w.Must(producer.ProduceSync(w.Context(), records...).FirstErr())
		}
		send(2, 5000, func(int) []byte { return []byte("old\x1b") })
		time.Sleep(hotkeys.Window + time.Minute)
		c.expect("topic describe clicks --traffic", `which has none of the last 10 min`, `^ "old\\x1b" +100.0 % +2`)
		send(0, 16_000, func(i int) []byte { return fmt.Append(nil, "bot-", i%2*(i%4000)) })
		send(1, 2000, func(int) []byte { return []byte("small") })
		send(2, 2000, func(int) []byte { return nil })

		var document struct {
			Items []struct {
				Traffic struct {
					Report hotkeys.Report `json:"hot_keys"`
				}
			}
		}
		w.Must(json.Unmarshal([]byte(c.MustRun("topic describe clicks --traffic -o json")), &document))
		r := document.Items[0].Traffic.Report
		var got []string
		for _, k := range r.Keys {
			got = append(got, fmt.Sprint(string(k.Key), " ", math.Round(100*k.Share), k.Partitions))
		}
		const want = "[bot-0 40 [0] small 10 [1]]"
		if fmt.Sprint(got) != want || r.Offsets != 20_000 || r.Sampled > 10_003 || r.Keyless < 1000 {
			w.Fatalf("the hot keys are %v in %+v, want %s in a sample of half of 20000 offsets", got, r, want)
		}
	})
}
