package backup

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"time"

	"chronik.dev/chronik/test/fakes3"
)

// storeVariable makes the subcommand history serve the store.
const storeVariable = "CHRONIK_BENCH_STORE"

// startSlowStore runs an S3 server in a process with the lowest priority. It stands for a store on other machines,
// which takes no CPU time from the nodes and the clients.
func startSlowStore(latency time.Duration) (endpoint string, stop func(), _ error) {
	self, err := os.Executable()
	cmd := exec.Command("nice", "-n", "19", self, "history", "--latency", latency.String())
	cmd.Env = append(os.Environ(), storeVariable+"=1")
	cmd.Stderr = os.Stderr
	in, inErr := cmd.StdinPipe()
	out, outErr := cmd.StdoutPipe()
	if err = errors.Join(err, inErr, outErr); err == nil {
		err = cmd.Start()
	}
	if err == nil {
		_, err = fmt.Fscanln(out, &endpoint)
	}
	return endpoint, func() { _ = errors.Join(in.Close(), cmd.Wait()) }, err
}

// serveSlowStore prints the endpoint, and serves until the standard input ends.
func serveSlowStore(latency time.Duration) error {
	bucket := fakes3.New(1000)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		time.Sleep(latency)
		bucket.ServeHTTP(w, r)
	}))
	defer server.Close()
	fmt.Println(server.URL)
	_, err := io.Copy(io.Discard, os.Stdin)
	return err
}
