package config

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"chronik.dev/chronik/internal/advice"
	"chronik.dev/chronik/internal/userfile"
	"chronik.dev/chronik/internal/vfs"
)

// LastStartFile is the file in a data directory that holds its LastStart. docs/internals/format/identity.md describes
// it.
const LastStartFile = "settings.json"

// FilePlaceholder stands for the properties file in a printed start, if that file is needed and was not found.
const FilePlaceholder = "FILE"

// LastStart says where the settings came from with which a data directory was last served, and what they protected.
type LastStart struct {
	DataDir string            `json:"dataDir"`           // absolute; it differs in a copy
	Files   []string          `json:"files,omitempty"`   // absolute
	Values  map[string]string `json:"values,omitempty"`  // the settings from flags and variables
	Secrets []string          `json:"secrets,omitempty"` // the keys of those whose values must not be stored
	// WorkDir is the working directory, if a setting has a path that is relative to it.
	WorkDir    string     `json:"workDir,omitempty"`
	Safeguards Safeguards `json:"safeguards"`
	Consents   []string   `json:"consents,omitempty"` // the entries of ConsentKey
}

// storedStart is the content of LastStartFile.
type storedStart struct {
	Start    json.RawMessage `json:"start"`
	Checksum uint32          `json:"crc32"` // of the bytes of Start, so that corruption cannot change a limit
}

func absolute(path string) string {
	if abs, err := filepath.Abs(path); err == nil {
		return abs
	}
	return path
}

// shorten returns a path relative to the working directory, if it is inside it.
func shorten(path string) string {
	if cwd, err := os.Getwd(); err == nil && cwd != "/" {
		return strings.TrimPrefix(path, cwd+string(filepath.Separator))
	}
	return path
}

// describeStart returns the LastStart of a node that starts with these settings.
func (c *Config) describeStart(fsys vfs.FS) *LastStart {
	s := &LastStart{
		DataDir: absolute(c.DataDir()), Values: map[string]string{}, Safeguards: c.Safeguards(), Consents: c.consents(),
	}
	s.Files = mapAbsolute(c.files)
	for _, key := range slices.Sorted(maps.Keys(c.static)) {
		setting := c.static[key]
		switch {
		case key == "log.dirs" || key == ConsentKey || setting.Origin == Default:
			continue
		case KeyOf(key).displayValue(setting.Text) != setting.Text:
			if setting.Origin != File {
				s.Secrets = append(s.Secrets, key)
			}
			continue
		case setting.Origin != File:
			s.Values[key] = setting.Text
		}
		if namesPath(key) && setting.Text != "" && !filepath.IsAbs(setting.Text) {
			if exists, _ := vfs.Exists(fsys, setting.Text); exists {
				s.WorkDir = absolute(".")
			}
		}
	}
	return s
}

// namesPath reports whether the value of a key can be the path of a file or a directory.
func namesPath(key string) bool {
	return slices.Contains([]string{".file", ".location", ".url", ".users", ".cert", ".key", ".ca"}, filepath.Ext(key))
}

// RecordStart writes the LastStart of the node's data directory, unless that is up to date. The caller must hold the
// directory's lock.
func (c *Config) RecordStart(fsys vfs.FS) error {
	data, err := json.Marshal(c.describeStart(fsys))
	if err == nil {
		data, err = json.Marshal(storedStart{data, crc32.ChecksumIEEE(data)})
	}
	if err != nil {
		return err
	}
	data = append(data, '\n')
	path := filepath.Join(c.DataDir(), LastStartFile)
	if old, err := vfs.ReadFile(fsys, path, userfile.Settings.Limit); err == nil && bytes.Equal(old, data) {
		return nil
	}
	return vfs.WriteFile(fsys, path, data)
}

// ReadLastStart returns the LastStart of a data directory. It returns nil and no error if the directory has none.
func ReadLastStart(fsys vfs.FS, dataDir string) (*LastStart, error) {
	path := filepath.Join(dataDir, LastStartFile)
	data, err := vfs.ReadFile(fsys, path, userfile.Settings.Limit)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	var stored storedStart
	if err == nil {
		err = json.Unmarshal(data, &stored)
	}
	if err == nil && crc32.ChecksumIEEE(stored.Start) != stored.Checksum {
		err = errors.New("wrong checksum")
	}
	s := &LastStart{}
	if err == nil {
		err = json.Unmarshal(stored.Start, s)
	}
	if err != nil {
		return nil, fmt.Errorf("read %s: %w", path, err)
	}
	return s, nil
}

// CompareWithLastStart compares the settings with those of the last start of a data directory. It finds nothing if the
// directory has no usable record of that. The node then decides by its metadata and records.
func (c *Config) CompareWithLastStart(fsys vfs.FS, dataDir string) Weakening {
	last, _ := ReadLastStart(fsys, dataDir)
	if last == nil {
		return Weakening{}
	}
	restore, _ := last.ServeCommand(fsys, dataDir, nil)
	if now := c.describeStart(fsys); len(last.Files) > 0 && slices.Equal(now.Files, last.Files) &&
		maps.Equal(now.Values, last.Values) {
		restore = advice.Manual("undo the change in %s", strings.Join(c.files, " or "))
	} else if FindRunner(fsys, dataDir) != Terminal {
		restore = advice.Manual("restore the node's previous settings, which %s describes",
			filepath.Join(dataDir, LastStartFile))
	}
	return c.FindWeakening(last.Safeguards, last.Consents, restore)
}

// hasFiles reports whether the properties files still exist. It ignores those that another user controls.
func (s *LastStart) hasFiles(fsys vfs.FS, dataDir string) bool {
	return !slices.ContainsFunc(s.Files, func(file string) bool {
		_, err := fsys.Stat(file)
		return !errors.Is(err, fs.ErrPermission) && !vfs.IsTrusted(fsys, file, dataDir)
	})
}

func (s *LastStart) listFiles() (files []string) {
	for _, file := range s.Files {
		files = append(files, shorten(file))
	}
	return files
}

// ServeCommand returns the command that repeats the start on dataDir, in a terminal. given replaces the recorded
// properties files, unless it is nil. lacksFile means that the command has FilePlaceholder.
func (s *LastStart) ServeCommand(fsys vfs.FS, dataDir string, given *NodeFiles) (_ advice.Step, lacksFile bool) {
	var needs []string
	if s.WorkDir != "" && s.WorkDir != absolute(".") {
		needs = append(needs, "in the working directory "+s.WorkDir)
	}
	files := &NodeFiles{Config: New(), Files: s.listFiles()}
	switch {
	case given != nil:
		files = given
	case !s.hasFiles(fsys, dataDir):
		lacksFile = true
		files.Files = []string{FilePlaceholder}
		needs = append(needs, "with the settings that were in "+strings.Join(s.Files, " and "))
	default:
		files, _ = readLeniently(fsys, files.Files...) // the start reports an error in them
	}
	command := files.ServeCommand(dataDir)
	if len(needs) > 0 && !lacksFile {
		command = advice.Command("serve").Flag("--config", mapAbsolute(files.Files)).
			Flag("--data-dir", absolute(dataDir))
	}
	command = withValues(command, s.Values)
	if len(s.Secrets) > 0 {
		needs = append(needs, "with the secret values of "+strings.Join(s.Secrets, " and ")+" in its environment")
	}
	if len(needs) > 0 {
		command = command.Because("start the node %s", strings.Join(needs, ", "))
	}
	return command, lacksFile
}

func mapAbsolute(paths []string) (all []string) {
	for _, path := range paths {
		all = append(all, absolute(path))
	}
	return all
}

// withValues adds settings to `chronik serve`, with their own flags where they have one.
func withValues(command advice.Step, values map[string]string) advice.Step {
	values = maps.Clone(values)
	for _, f := range []struct{ flag, key, prefix string }{
		{"--node-id", "node.id", ""}, {"--listen", "listeners", "PLAINTEXT://"},
		{"--admin-listen", "chronik.admin.listener", ""}, {"--peer-listen", "chronik.peer.listener", ""},
	} {
		value, isSet := values[f.key]
		if value, hasPrefix := strings.CutPrefix(value, f.prefix); isSet && hasPrefix && !strings.Contains(value, ",") {
			command = command.Flag(f.flag, value)
			delete(values, f.key)
		}
	}
	for _, key := range slices.Sorted(maps.Keys(values)) {
		command = command.Flag("--set", key+"="+values[key])
	}
	return command
}
