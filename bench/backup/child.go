package backup

import (
	"encoding/json"
	"errors"
	"io"
	"os"
	"os/exec"
	"slices"
)

// child is a part of a benchmark that runs in its own process. It ends when its input is closed.
type child struct {
	*exec.Cmd
	input   io.Closer
	results *json.Decoder
}

// startChild runs this program again with the same arguments, and with a variable that selects its role. wrapper is an
// optional command that runs it.
func startChild(variable string, wrapper ...string) (*child, error) {
	self, err := os.Executable()
	args := slices.Concat(wrapper, []string{self}, os.Args[1:])
	cmd := exec.Command(args[0], args[1:]...)
	cmd.Env = append(os.Environ(), variable)
	cmd.Stderr = os.Stderr
	in, inErr := cmd.StdinPipe()
	out, outErr := cmd.StdoutPipe()
	if err = errors.Join(err, inErr, outErr); err != nil {
		return nil, err
	}
	return &child{cmd, in, json.NewDecoder(out)}, cmd.Start()
}
