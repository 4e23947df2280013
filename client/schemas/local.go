package schemas

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"

	"github.com/bufbuild/protocompile"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/descriptorpb"

	"chronik.dev/chronik/internal/textfile"
	"chronik.dev/chronik/internal/vfs"
)

// Local is a schema from local files. It decodes data with any schema ID, and data without a frame.
type Local struct{ codec codec }

// LoadFiles reads a schema. The first file is the schema, and may end in #NAME to select a type. The others hold what
// it refers to. Without files the result is nil.
func LoadFiles(fsys vfs.FS, files []string) (*Local, error) {
	if len(files) == 0 {
		return nil, nil
	}
	file, name := files[0], ""
	if i := strings.LastIndex(file, "#"); i >= 0 && !strings.ContainsAny(file[i:], `/\`) {
		file, name = file[:i], file[i+1:]
	}
	if info, err := fsys.Stat(file); err == nil && info.IsDir() {
		return nil, fmt.Errorf("%s is a directory; pass the file that defines the records first", file)
	}
	l := &fileLoader{fsys: fsys}
	var compiled codec
	var err error
	switch strings.ToLower(filepath.Ext(file)) {
	case ".avsc", ".json":
		compiled, err = l.loadJSON(file, files[1:], name)
	case ".proto":
		compiled, err = l.loadProto(file, files[1:], name)
	default:
		compiled, err = l.loadDescriptors(file, name)
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w", file, err)
	}
	return &Local{compiled}, nil
}

// fileLoader reads the files of one schema.
type fileLoader struct {
	fsys  vfs.FS
	bytes int
}

func (l *fileLoader) readText(file string) (string, error) {
	text, err := vfs.ReadFile(l.fsys, file, maxSchemaBytes)
	if err != nil {
		return "", err
	}
	l.bytes += len(text)
	if l.bytes > maxSchemaBytes {
		return "", errHugeSchema
	}
	text, err = textfile.DecodeAll(text)
	return string(textfile.NormalizeNewlines(text)), err
}

// loadJSON reads an Avro schema or a JSON Schema.
func (l *fileLoader) loadJSON(file string, others []string, name string) (codec, error) {
	var all []namedText
	for _, file := range append([]string{file}, others...) {
		text, err := l.readText(file)
		if err != nil {
			return nil, err
		}
		all = append(all, namedText{file, text})
	}
	compiled, err := compileAvro(all[0].text, all[1:], name)
	if err == nil {
		return compiled, nil
	}
	if text := all[0].text; filepath.Ext(file) == ".json" &&
		(strings.Contains(text, `"$schema"`) || strings.Contains(text, `"object"`)) {
		return jsonCodec{}, nil
	}
	var response storedSchema
	if json.Unmarshal([]byte(all[0].text), &response) == nil && response.Text != "" {
		return nil, errors.New(`it is the response of a registry; save the text of its field "schema" as an ` +
			".avsc, .proto or .json file, for example with jq -r .schema")
	}
	return nil, fmt.Errorf("%w; correct it, or repeat the flag for each file that it refers to", err)
}

// loadProto looks for an import among the other files, in the other directories, and from the file's directory upwards.
func (l *fileLoader) loadProto(file string, others []string, message string) (codec, error) {
	absolute, err := filepath.Abs(file)
	if err != nil {
		return nil, err
	}
	if _, err := l.fsys.Stat(file); err != nil {
		return nil, err
	}
	places := slices.Clone(others)
	for dir := absolute; dir != filepath.Dir(dir); {
		dir = filepath.Dir(dir)
		places = append(places, dir)
	}
	c, err := compileProto(absolute, func(name string) (protocompile.SearchResult, error) {
		for _, place := range places {
			if name == absolute {
				place = file
			} else if filepath.Base(place) != filepath.Base(name) {
				place = filepath.Join(place, name)
			}
			if _, err := l.fsys.Stat(place); err != nil {
				continue
			}
			text, err := l.readText(place)
			if err != nil {
				return protocompile.SearchResult{}, err
			}
			return parseProto(name, text)
		}
		return protocompile.SearchResult{}, fs.ErrNotExist
	})
	if err != nil {
		return nil, fmt.Errorf("%w; correct it, or repeat the flag for each directory of imports", err)
	}
	return c, c.selectMessage(message)
}

// loadDescriptors reads a FileDescriptorSet. Its schema is the file with the message, or else the last one.
func (l *fileLoader) loadDescriptors(file, message string) (codec, error) {
	raw, err := vfs.ReadFile(l.fsys, file, maxCachedBytes)
	if err != nil {
		return nil, err
	}
	var set descriptorpb.FileDescriptorSet
	if (proto.UnmarshalOptions{RecursionLimit: maxDepth}).Unmarshal(raw, &set) != nil || len(set.File) == 0 {
		return nil, errors.New("it is not a descriptor set; pass an .avsc or .proto file, or the output of " +
			"protoc --include_imports --descriptor_set_out")
	}
	root := set.File[len(set.File)-1]
	byName := map[string]*descriptorpb.FileDescriptorProto{}
	for _, f := range set.File {
		byName[f.GetName()] = f
		for _, m := range f.MessageType {
			if strings.HasPrefix(message+".", fullName(m.GetName(), f.GetPackage())+".") {
				root = f
			}
		}
	}
	c, err := compileProto(root.GetName(), func(name string) (protocompile.SearchResult, error) {
		if byName[name] == nil {
			return protocompile.SearchResult{}, fs.ErrNotExist
		}
		return protocompile.SearchResult{Proto: byName[name]}, nil
	})
	if err != nil {
		return nil, fmt.Errorf("%w; create it with protoc --include_imports", err)
	}
	return c, c.selectMessage(message)
}

// selectMessage makes the codec use one message for all records, unless name is empty.
func (c *protoCodec) selectMessage(name string) error {
	for _, full := range []string{name, string(c.file.Package()) + "." + name} {
		if found, err := c.types.FindMessageByName(protoreflect.FullName(full)); err == nil {
			c.message = found.Descriptor()
			return nil
		}
	}
	switch {
	case c.file.Messages().Len() == 0:
		return errors.New("it has no message; pass the file that defines the records first")
	case name != "":
		return fmt.Errorf("it has no message %s; write a name such as %s", name, c.file.Messages().Get(0).FullName())
	}
	return nil
}
