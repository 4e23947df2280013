package recordcopy

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"slices"

	"chronik.dev/chronik/client/logread"
)

// identity says which runs belong to one copy.
type identity struct {
	prefix    string // of the keys of all copies between the two topic IDs
	selection string // the rest of the key
	key       string // of the progress records; also the transactional ID
}

func hashWords(words ...string) string {
	h := sha256.New()
	for _, word := range words {
		fmt.Fprintf(h, "%d:%s", len(word), word)
	}
	return fmt.Sprintf("%x", h.Sum(nil)[:8])
}

func (e *Endpoint) hash() string { return hashWords(e.clusterID, string(e.detail.ID[:])) }

func formatWords(flag string, values ...string) (words []string) {
	for _, value := range values {
		words = append(words, flag+"="+value)
	}
	return words
}

// describeDecoder returns the words that tell decoders apart, which are none without a decoder.
func (c *Copy) describeDecoder() []string {
	if c.Decoder == nil {
		return nil
	}
	key, value := c.Decoder.IdentifyFiles()
	return slices.Concat(formatWords("decode", "true"), formatWords("key-schema", key...),
		formatWords("value-schema", value...))
}

// identify leaves the range out, because the progress lists the offsets that are covered. A change of these hashes
// would make a later version refuse every copy.
func (c *Copy) identify() identity {
	words := slices.Concat(
		formatWords("name", c.Name), formatWords("key", c.Criteria.Keys...),
		formatWords("key-regex", c.Criteria.KeyRegexes...), formatWords("value", c.Criteria.Values...),
		formatWords("value-regex", c.Criteria.ValueRegexes...), formatWords("header", c.Criteria.Headers...),
		formatWords("where", c.Criteria.Expressions...), c.describeDecoder(),
	)
	topics := hashWords(c.Source.clusterID, c.Source.Topic, string(c.Source.detail.ID[:]), c.Target.Topic,
		string(c.Target.detail.ID[:]))
	id := identity{prefix: c.ProgressTopic + "-" + topics + "-", selection: hashWords(addDistinct(words)...)}
	id.key = id.prefix + id.selection
	return id
}

// storedFilters are the filters of a copy, with which a copy with other filters finds the records to leave out. They
// are bytes, because JSON would change text that is not UTF-8.
type storedFilters struct {
	Flags   map[string][][]byte `json:"flags"`
	Decoder []string            `json:"decoder,omitempty"`
}

func listFlags(c *logread.Criteria) map[string]*[]string {
	return map[string]*[]string{
		"key": &c.Keys, "key-regex": &c.KeyRegexes, "value": &c.Values, "value-regex": &c.ValueRegexes,
		"header": &c.Headers, "where": &c.Expressions,
	}
}

// newFilterCipher derives the key from the ID of the source. A filter may quote its records, and users who have no
// access to it can read the progress topic.
func (c *Copy) newFilterCipher() cipher.AEAD {
	// Neither call fails for a key of 16 bytes.
	block, _ := aes.NewCipher(c.Source.detail.ID[:])
	aead, _ := cipher.NewGCMWithRandomNonce(block)
	return aead
}

// sealFilters returns nil for a source without an ID, which a broker before Kafka 2.8 does not report.
func (c *Copy) sealFilters() []byte {
	if c.Source.detail.ID == [16]byte{} {
		return nil
	}
	stored := storedFilters{map[string][][]byte{}, c.describeDecoder()}
	for flag, values := range listFlags(&c.Criteria) {
		for _, value := range *values {
			stored.Flags[flag] = append(stored.Flags[flag], []byte(value))
		}
	}
	text, _ := json.Marshal(stored)
	return c.newFilterCipher().Seal(nil, nil, text, nil)
}

// openFilters returns the filter of another copy, and whether it needs this copy's decoder. It returns false if it
// cannot apply that filter.
func (c *Copy) openFilters(sealed []byte) (filter logread.Filter, decodes, isKnown bool) {
	var stored storedFilters
	text, err := c.newFilterCipher().Open(nil, nil, sealed, nil)
	if err != nil || json.Unmarshal(text, &stored) != nil {
		return nil, false, false
	}
	var criteria logread.Criteria
	for flag, values := range listFlags(&criteria) {
		for _, value := range stored.Flags[flag] {
			*values = append(*values, string(value))
		}
		delete(stored.Flags, flag)
	}
	filter, err = criteria.Compile()
	decodes = len(stored.Decoder) > 0
	hasDecoder := !decodes || slices.Equal(stored.Decoder, c.describeDecoder())
	return filter, decodes, err == nil && len(stored.Flags) == 0 && hasDecoder
}
