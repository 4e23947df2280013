package recordtext

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"unicode/utf8"

	"github.com/twmb/franz-go/pkg/kgo"
)

// kcatJSON is a line of `kcat -C -J`. Topic, Offset, TimestampType and Broker say where the record came from and are
// not sent.
type kcatJSON struct {
	Topic         string            `json:"topic"`
	Partition     *int32            `json:"partition"`
	Offset        *int64            `json:"offset"`
	TimestampType string            `json:"tstype"`
	Timestamp     json.RawMessage   `json:"ts"`
	Broker        int32             `json:"broker"`
	Headers       []json.RawMessage `json:"headers"` // names and values, alternating
	Key           json.RawMessage   `json:"key"`
	Payload       json.RawMessage   `json:"payload"`
}

// decodeKcat decodes a record that kcat has written. ok is false for any other JSON.
func decodeKcat(text []byte) (in kcatJSON, ok bool) {
	dec := json.NewDecoder(bytes.NewReader(text))
	dec.DisallowUnknownFields()
	err := dec.Decode(&in)
	return in, err == nil && in.Partition != nil && in.Offset != nil && in.Payload != nil
}

func (in *kcatJSON) record() (*kgo.Record, error) {
	record := &kgo.Record{}
	place := inputJSON{Partition: in.Partition, Offset: in.Offset, Timestamp: in.Timestamp}
	if err := place.fillRecord(record); err != nil {
		return nil, err
	}
	if len(in.Headers)%2 != 0 {
		return nil, errors.New("the last header has no value")
	}
	var fields [][]byte
	for _, raw := range append([]json.RawMessage{in.Key, in.Payload}, in.Headers...) {
		field, err := unquoteKcat(raw)
		if err != nil {
			return nil, err
		}
		fields = append(fields, field)
	}
	record.Key, record.Value = fields[0], fields[1]
	for i := 2; i < len(fields); i += 2 {
		record.Headers = append(record.Headers, kgo.RecordHeader{Key: string(fields[i]), Value: fields[i+1]})
	}
	return record, nil
}

// unquoteKcat returns the bytes of a string, or nil for null. kcat copies bytes that are not UTF-8 into its strings,
// and package json would replace them, so only the text between such bytes is decoded.
func unquoteKcat(raw json.RawMessage) ([]byte, error) {
	if len(raw) == 0 || string(raw) == "null" {
		return nil, nil
	}
	if raw[0] != '"' {
		return nil, fmt.Errorf("%.40s is not a string; run kcat without -s", raw)
	}
	decoded := []byte{}
	for rest := []byte(raw[1 : len(raw)-1]); len(rest) > 0; {
		valid := 0
		for valid < len(rest) {
			r, size := utf8.DecodeRune(rest[valid:])
			if r == utf8.RuneError && size == 1 {
				break
			}
			valid += size
		}
		var text string
		if err := json.Unmarshal(fmt.Appendf(nil, `"%s"`, rest[:valid]), &text); err != nil {
			return nil, err
		}
		end := min(valid+1, len(rest))
		decoded, rest = append(append(decoded, text...), rest[valid:end]...), rest[end:]
	}
	return decoded, nil
}
