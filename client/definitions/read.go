package definitions

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v4"

	"chronik.dev/chronik/client/kafkatext"
	"chronik.dev/chronik/internal/advice"
	"chronik.dev/chronik/internal/exit"
	"chronik.dev/chronik/internal/textfile"
	"chronik.dev/chronik/internal/userfile"
	"chronik.dev/chronik/internal/vfs"
)

// fileKind has room for about 100,000 topics with a few settings each.
var fileKind = func() userfile.Kind {
	k := userfile.Settings
	k.Limit = 16 << 20
	return k
}()

// maxErrors limits the errors that one run reports.
const maxErrors = 20

// Reader collects the definitions of several files.
type Reader struct {
	set  Set
	file string
	errs []error
}

// Read reads files, directories and, for the name "-", stdin. It reports the mistakes of all of them together.
func (r *Reader) Read(fsys vfs.FS, stdin io.Reader, names []string) (*Set, error) {
	for _, name := range names {
		if name == "-" {
			text, err := fileKind.ReadAll(stdin)
			if err != nil {
				return nil, fmt.Errorf("cannot read stdin: %w", err)
			}
			r.parse("stdin", text)
		} else if err := r.readPath(fsys, name); err != nil {
			return nil, err
		}
	}
	if len(r.errs) > 0 {
		return nil, joinFirst(r.errs)
	}
	if s := r.set; s.cluster == nil && s.topics == nil && s.acls == nil && s.quotas == nil {
		return nil, exit.Errorf(exit.Failed, "no definitions in %s; 'chronik cluster export' prints such a file",
			advice.Escape(strings.Join(names, ", ")))
	}
	return &r.set, nil
}

func joinFirst(errs []error) error {
	if more := len(errs) - maxErrors; more > 0 {
		errs = append(errs[:maxErrors:maxErrors], fmt.Errorf("and %d more", more))
	}
	return errors.Join(errs...)
}

// readPath reads a file, or the definitions below a directory. It skips hidden names, such as .github.
func (r *Reader) readPath(fsys vfs.FS, name string) error {
	if info, err := fsys.Stat(name); err != nil || !info.IsDir() {
		text, err := fileKind.Read(fsys, name)
		if err == nil {
			r.parse(name, text)
		}
		return err
	}
	entries, err := fsys.ReadDir(name)
	if err != nil {
		return err
	}
	for _, e := range entries {
		extension := strings.ToLower(filepath.Ext(e.Name()))
		path := filepath.Join(name, e.Name())
		switch {
		case strings.HasPrefix(e.Name(), "."):
			continue
		case e.IsDir() || extension == ".yaml" || extension == ".yml":
			err = r.readPath(fsys, path)
		case extension == ".json":
			var text []byte
			if text, err = fileKind.Read(fsys, path); err == nil && hasDefinitions(text) {
				r.parse(path, text)
			}
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// exportKind is the kind of the document that `export -o json` and `-o yaml` write.
const exportKind = "chronik/cluster-export"

// hasDefinitions tells JSON with definitions from other JSON, such as the schemas that are kept beside them.
func hasDefinitions(text []byte) bool {
	text, _ = textfile.DecodeAll(text) // parse reports the error
	var members map[string]json.RawMessage
	if !json.Valid(text) {
		// A truncated file must be reported, because --prune would delete what it defines.
		return slices.ContainsFunc(slices.Concat(fileKeys, []string{exportKind}), func(key string) bool {
			return bytes.Contains(text, []byte(strconv.Quote(key)))
		})
	}
	_ = json.Unmarshal(text, &members) // JSON that is no object has no members
	return string(members["kind"]) == strconv.Quote(exportKind) ||
		slices.ContainsFunc(fileKeys, func(key string) bool { return members[key] != nil })
}

// parse adds the documents of one file.
func (r *Reader) parse(file string, text []byte) {
	r.file = file
	text, err := textfile.DecodeAll(text)
	text = textfile.NormalizeNewlines(text)
	if bad, isInvalid := errors.AsType[*textfile.EncodingError](textfile.CheckUTF8(text)); isInvalid {
		r.failf(&yaml.Node{Line: bad.Line}, "%v", bad)
		return
	}
	decoder := yaml.NewDecoder(bytes.NewReader(text))
	for err == nil {
		var document yaml.Node
		if err = decoder.Decode(&document); err == nil && r.checkPlain(&document) {
			r.parseSections(r.unwrapExport(document.Content[0]))
		}
	}
	if bad, ok := errors.AsType[*yaml.LoadError](err); ok {
		lines := bytes.Split(bytes.TrimSuffix(text, []byte("\n")), []byte("\n"))
		line := max(min(bad.Mark.Line, len(lines)), 1) // an error at the end is marked after the last line
		reason := bad.Message
		if bytes.HasPrefix(bytes.TrimLeft(lines[line-1], " "), []byte("\t")) {
			reason = "the line is indented with a tab; YAML needs spaces"
		} else if bytes.Contains(lines[line-1], []byte(" *")) {
			reason += "; a value that begins with * needs quotes"
		}
		r.failf(&yaml.Node{Line: line}, "%s", reason)
	} else if !errors.Is(err, io.EOF) {
		r.errs = append(r.errs, exit.Errorf(exit.Failed, "%s: %v", advice.Escape(file), err))
	}
}

func (r *Reader) placeOf(n *yaml.Node) place { return place{r.file, n.Line} }

func (r *Reader) failf(n *yaml.Node, format string, args ...any) {
	text := advice.Escape(fmt.Sprintf(format, args...))
	r.errs = append(r.errs, exit.Errorf(exit.Failed, "%s: %s", r.placeOf(n), text))
}

// checkPlain rejects aliases and tags, with which a line would mean something else than a reviewer reads in it.
func (r *Reader) checkPlain(n *yaml.Node) bool {
	switch {
	case n.Kind == yaml.AliasNode:
		r.failf(n, "*%s is an alias; write out the value instead", n.Value)
		return false
	case n.Style&yaml.TaggedStyle != 0 && n.ShortTag() != "!!str":
		r.failf(n, "the tag %s is not supported; put the value in quotes if it is text", n.Tag)
		return false
	}
	return !slices.ContainsFunc(n.Content, func(child *yaml.Node) bool { return !r.checkPlain(child) })
}

// unwrapExport returns the data of a document that `export -o json` or `-o yaml` has written, and otherwise n.
func (r *Reader) unwrapExport(n *yaml.Node) *yaml.Node {
	if kind := findValue(n, "kind"); kind == nil || kind.Value != exportKind {
		return n
	}
	fields := r.readFields(n, "an export", "kind", "version", "data")
	if fields["version"] == nil || fields["version"].Value != "1" || fields["data"] == nil {
		r.failf(n, "this version of chronik reads only an export that has version 1 and data")
		return &yaml.Node{Kind: yaml.MappingNode}
	}
	return fields["data"]
}

func isNull(n *yaml.Node) bool { return n.Kind == yaml.ScalarNode && n.ShortTag() == "!!null" }

type member struct{ key, value *yaml.Node }

// readMembers returns the members of a mapping, whose keys are taken as they are written. Null is an empty mapping.
func (r *Reader) readMembers(n *yaml.Node, what string) (all []member) {
	if n == nil || isNull(n) {
		return nil
	}
	if n.Kind != yaml.MappingNode {
		r.failf(n, "%s must be a mapping, with lines such as KEY: VALUE", what)
		return nil
	}
	lines := map[string]int{}
	for pair := range slices.Chunk(n.Content, 2) {
		key := pair[0]
		switch first, isRepeated := lines[key.Value]; {
		case key.Kind != yaml.ScalarNode || key.Value == "":
			r.failf(key, "a key of %s is not a name", what)
		case isRepeated:
			r.failf(key, "%.300s is already in line %d", key.Value, first)
		default:
			lines[key.Value] = key.Line
			all = append(all, member{key, pair[1]})
		}
	}
	return all
}

// readFields returns the values of a mapping that may only have the known keys.
func (r *Reader) readFields(n *yaml.Node, what string, known ...string) map[string]*yaml.Node {
	fields := map[string]*yaml.Node{}
	for _, m := range r.readMembers(n, what) {
		if slices.Contains(known, m.key.Value) {
			fields[m.key.Value] = m.value
			continue
		}
		hint := ""
		if like := kafkatext.ClosestName(m.key.Value, known); like != "" {
			hint = "; did you mean " + like + "?"
		}
		r.failf(m.key, "%.100q is not a key of %s, which has %s%s", m.key.Value, what, strings.Join(known, ", "), hint)
	}
	return fields
}

// readItems returns the items of a list.
func (r *Reader) readItems(n *yaml.Node, what string) []*yaml.Node {
	if n.Kind != yaml.SequenceNode {
		r.failf(n, "%s must be a list, whose items begin with a dash", what)
		return nil
	}
	return n.Content
}

// readText returns a scalar as it is written, so that no and 010 do not become false and 8.
func (r *Reader) readText(n *yaml.Node, what string) (text string, ok bool) {
	switch {
	case n.Kind != yaml.ScalarNode:
		r.failf(n, "%s must be a single value", what)
	case isNull(n):
		r.failf(n, "%s has no value; give it one, or remove the line", what)
	default:
		return n.Value, true
	}
	return "", false
}

// readWords returns the values of a list, or a single value.
func (r *Reader) readWords(n *yaml.Node, what string) (words []string, ok bool) {
	items := []*yaml.Node{n}
	if n.Kind == yaml.SequenceNode {
		items = n.Content
	}
	for _, item := range items {
		word, ok := r.readText(item, what)
		if !ok {
			return nil, false
		}
		words = append(words, word)
	}
	return words, true
}
