package contexts

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"

	"github.com/spf13/cobra"
	"go.yaml.in/yaml/v4"

	"chronik.dev/chronik/client/kafkatext"
	"chronik.dev/chronik/cmd/chronik/cli/output"
	"chronik.dev/chronik/cmd/chronik/cli/usage"
	"chronik.dev/chronik/internal/exit"
	"chronik.dev/chronik/internal/textfile"
	"chronik.dev/chronik/internal/userfile"
	"chronik.dev/chronik/internal/vfs"
)

// Settings says how to reach a cluster. Each field has the meaning of the flag of the same name, and may be empty.
type Settings struct {
	Bootstrap      string `yaml:"bootstrap,omitempty" json:"bootstrap,omitempty"`
	CommandConfig  string `yaml:"command-config,omitempty" json:"command_config,omitempty"`
	Admin          string `yaml:"admin,omitempty" json:"admin,omitempty"`
	AdminCA        string `yaml:"admin-ca,omitempty" json:"admin_ca,omitempty"`
	AdminTokenFile string `yaml:"admin-token-file,omitempty" json:"admin_token_file,omitempty"`
	SchemaRegistry string `yaml:"schema-registry,omitempty" json:"schema_registry,omitempty"`
	// ReadOnly is a setting of contexts alone, so no flag of another command overrides it.
	ReadOnly bool `yaml:"read-only,omitempty" json:"read_only"`
	// ClusterID is the ID that the cluster of a read-only context had when the context was set. It may be empty.
	ClusterID string `yaml:"cluster-id,omitempty" json:"cluster_id,omitempty"`
}

// Paths returns the fields that name files.
func (s *Settings) Paths() []*string {
	return []*string{&s.CommandConfig, &s.AdminCA, &s.AdminTokenFile}
}

// File is the contents of the contexts file.
type File struct {
	Current  string              `yaml:"current,omitempty"`
	Contexts map[string]Settings `yaml:"contexts"`
	Path     string              `yaml:"-"` // empty if the user has no configuration directory
}

// LoadFile reads the contexts file. A missing file has no contexts.
func LoadFile() (*File, error) {
	f := &File{Contexts: map[string]Settings{}, Path: os.Getenv(usage.EnvContextsFile)}
	if f.Path == "" {
		dir, err := os.UserConfigDir()
		if err != nil {
			return f, nil
		}
		f.Path = filepath.Join(dir, "chronik", "contexts.yaml")
		// A service account often has a home directory that it cannot enter. It then has no contexts.
		if _, err := os.Lstat(f.Path); err != nil {
			return f, nil
		}
	}
	text, err := userfile.Settings.ReadRegular(vfs.OS, f.Path)
	if errors.Is(err, fs.ErrNotExist) {
		return f, nil
	}
	if err == nil {
		text, err = textfile.DecodeAll(text)
	}
	if err != nil {
		return nil, fmt.Errorf("cannot read the contexts file: %w", err)
	}
	decoder := yaml.NewDecoder(bytes.NewReader(text))
	decoder.KnownFields(true)
	if err := decoder.Decode(f); err != nil && err != io.EOF {
		return nil, usage.Errorf("%s is not a valid contexts file: %s; correct or delete it", f.Path,
			describeYAMLError(err))
	}
	if f.Contexts == nil {
		f.Contexts = map[string]Settings{}
	}
	return f, nil
}

// describeYAMLError replaces the errors of the decoder that quote values, in case the file holds a password by mistake.
func describeYAMLError(err error) string {
	mismatch, ok := errors.AsType[*yaml.LoadErrors](err)
	if !ok {
		return err.Error()
	}
	line := mismatch.Errors[0].Mark.Line
	return fmt.Sprintf("line %d has an unknown or repeated key, or a value of the wrong type; a context has the keys "+
		"bootstrap, command-config, admin, admin-ca, admin-token-file, schema-registry, read-only and cluster-id", line)
}

// Save replaces the file atomically. Only its owner can read it. A dry run writes nothing.
func (f *File) Save(dryRun bool) error {
	if f.Path == "" {
		return fmt.Errorf("there is no configuration directory for the contexts file; set HOME or %s",
			usage.EnvContextsFile)
	}
	if dryRun {
		return nil
	}
	var text bytes.Buffer
	encoder := yaml.NewEncoder(&text)
	encoder.SetIndent(2)
	if err := errors.Join(encoder.Encode(f), encoder.Close()); err != nil {
		return err
	}
	if err := replaceFile(f.Path, text.Bytes()); err != nil {
		return fmt.Errorf("cannot write the contexts file %s: %w", f.Path, err)
	}
	return nil
}

func replaceFile(path string, content []byte) error {
	// A symbolic link, as dotfile managers create them, stays in place.
	if target, err := filepath.EvalSymlinks(path); err == nil {
		path = target
	}
	if info, err := os.Stat(path); err == nil && !info.Mode().IsRegular() {
		return errors.New("it is not a regular file")
	}
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return err
	}
	temporary, err := os.CreateTemp(filepath.Dir(path), filepath.Base(path)+".*") // with mode 0600
	if err != nil {
		return err
	}
	_, err = temporary.Write(content)
	if err = errors.Join(err, temporary.Sync(), temporary.Close()); err == nil {
		err = os.Rename(temporary.Name(), path)
	}
	if err != nil {
		_ = os.Remove(temporary.Name())
	}
	return err
}

// Names returns the names of the user's contexts, sorted.
func Names() ([]string, error) {
	f, err := LoadFile()
	if err != nil {
		return nil, err
	}
	return f.Names(), nil
}

// Names returns the names of the contexts.
func (f *File) Names() []string { return slices.Sorted(maps.Keys(f.Contexts)) }

// Lookup returns a context. A relative path in it, which only an edit by hand can produce, is relative to the file.
func (f *File) Lookup(name string) (Settings, error) {
	s, ok := f.Contexts[name]
	if !ok {
		next := "'chronik context list' lists all contexts"
		if like := kafkatext.ClosestName(name, f.Names()); like != "" {
			next = "did you mean " + like + "? " + next
		} else if len(f.Contexts) == 0 {
			next = "create it with 'chronik context set NAME --bootstrap HOST:PORT'"
		}
		return s, exit.Errorf(exit.NotFound, "no context %s in %s; %s", name, output.OrDash(f.Path), next)
	}
	for _, path := range s.Paths() {
		if *path != "" && !filepath.IsAbs(*path) {
			*path = filepath.Join(filepath.Dir(f.Path), *path)
		}
	}
	return s, nil
}

// CompleteNames offers the names of the contexts.
func CompleteNames(*cobra.Command, []string, string) ([]cobra.Completion, cobra.ShellCompDirective) {
	f, err := LoadFile()
	if err != nil {
		return nil, cobra.ShellCompDirectiveNoFileComp
	}
	return f.Names(), cobra.ShellCompDirectiveNoFileComp
}
