package schemas

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"unicode/utf8"

	"chronik.dev/chronik/client/recordtext"
)

// jsonCodec decodes the payload of any JSON Schema. It checks the syntax, and does not validate against the schema.
type jsonCodec struct{}

func (jsonCodec) decode(payload []byte, _ bool, info *Info) ([]byte, error) {
	info.Format = "JSON"
	switch {
	case len(payload) > maxTextBytes:
		return nil, errTooLarge
	case recordtext.NestingDepth(payload) > maxDepth:
		return nil, errTooDeep
	case !utf8.Valid(payload):
		return nil, errors.New("it is not UTF-8")
	}
	return compactJSON(payload)
}

func compactJSON(text []byte) ([]byte, error) {
	var compact bytes.Buffer
	if err := json.Compact(&compact, text); err != nil {
		return nil, fmt.Errorf("it is not JSON: %w", err)
	}
	return compact.Bytes(), nil
}
