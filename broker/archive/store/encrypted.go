package store

import (
	"bytes"
	"context"
	"crypto/cipher"
	"crypto/hkdf"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"strings"
	"unicode"

	"filippo.io/age"
	"golang.org/x/crypto/chacha20poly1305"

	"chronik.dev/chronik/internal/textfile"
	"chronik.dev/chronik/internal/userfile"
	"chronik.dev/chronik/internal/vfs"
)

// The layout of an age file (https://age-encryption.org/v1): a header, a nonce, and the content in sealed chunks.
const (
	ageMagic        = "age-encryption.org/"
	nonceSize       = 16
	chunkSize       = 64 << 10
	sealedChunkSize = chunkSize + chacha20poly1305.Overhead
	// maxHeaderSize has room for several post-quantum recipients, in case an operator has encrypted the object again.
	maxHeaderSize = 16 << 10
)

// ErrNotEncrypted means that a key is configured and the object is not encrypted. Such an object is rejected, because
// an archive that is partly readable without the key would be taken for a protected one. It also matches ErrKey.
var ErrNotEncrypted = describe(ErrKey, "the object is not encrypted, but a key file is configured; "+
	"use this archive without a key file, or start an encrypted archive at a new URL")

// encrypted stores every object as an age file.
type encrypted struct {
	Store
	keyFile    string
	recipient  age.Recipient
	identities []age.Identity
	keyIDs     []uint64 // of identities
	headers    *headerCache
}

// Encrypt returns a store that encrypts the objects of s. keyFile holds age identities, as age-keygen writes them. The
// first one encrypts, and all decrypt.
func Encrypt(s Store, keyFile string) (Store, error) {
	text, err := readText(keyFile)
	if err != nil {
		return nil, fmt.Errorf("read the archive's key file: %w", err)
	}
	const form = "each line must be a comment or a complete AGE-SECRET-KEY, as `chronik archive keygen` and " +
		"age-keygen write it"
	e := &encrypted{Store: s, keyFile: keyFile, headers: &headerCache{}}
	for i, line := range strings.Split(text, "\n") {
		// A key that was pasted from a password manager or a wiki can have visible and invisible spaces, and quotes.
		line = strings.TrimFunc(line, func(r rune) bool {
			return unicode.IsSpace(r) || unicode.In(r, unicode.Cf, unicode.Quotation_Mark) || r == '`'
		})
		if line == "" || line[0] == '#' {
			continue
		}
		identities, err := age.ParseIdentities(strings.NewReader(line))
		if err != nil {
			// The error is not passed on, because it may quote a part of a key.
			return nil, fmt.Errorf("%s is not a key file: line %d is invalid; %s", keyFile, i+1, form)
		}
		e.identities = append(e.identities, identities...)
	}
	if len(e.identities) > 0 {
		e.recipient = recipientOf(e.identities[0])
	}
	if e.recipient == nil {
		return nil, fmt.Errorf("%s is not a key file: it has no key; %s", keyFile, form)
	}
	for _, identity := range e.identities {
		e.keyIDs = append(e.keyIDs, keyIDOf(identity))
	}
	return e, nil
}

// KeyIDs identifies the keys of a store that Open or Encrypt has returned. The first one encrypts. The only ID of a
// store without encryption is 0, as is that of a store that cannot be opened yet.
func KeyIDs(s Store) []uint64 {
	if l, isLate := s.(*late); isLate {
		s, _ = l.get() // its requests report the error
	}
	if e, isEncrypted := s.(*encrypted); isEncrypted {
		return e.keyIDs
	}
	return []uint64{0}
}

func keyIDOf(identity age.Identity) uint64 {
	sum := sha256.Sum256(fmt.Append(nil, recipientOf(identity)))
	return binary.BigEndian.Uint64(sum[:])
}

type keyReportKey struct{}

// WithKeyReport returns a context in which Get sets id to the ID of the key that has opened the object.
func WithKeyReport(ctx context.Context, id *uint64) context.Context {
	return context.WithValue(ctx, keyReportKey{}, id)
}

// recipientOf returns the public key of an identity, or nil.
func recipientOf(identity age.Identity) age.Recipient {
	switch i := identity.(type) {
	case *age.X25519Identity:
		return i.Recipient()
	case *age.HybridIdentity:
		return i.Recipient()
	}
	return nil
}

// NewKey returns the content of a new key file.
func NewKey() (string, error) {
	//lint:ignore SA1019 a hybrid key adds more than 1 KiB to each object, and age before 1.3 cannot decrypt with it
	identity, err := age.GenerateX25519Identity()
	if err != nil {
		return "", err
	}
	return fmt.Sprintf("# public key: %s\n%s\n", identity.Recipient(), identity), nil
}

// Put implements Store.
func (e *encrypted) Put(ctx context.Context, name string, data []byte) error {
	var sealed bytes.Buffer
	sealed.Grow(2048 + len(data) + (len(data)/chunkSize+1)*chacha20poly1305.Overhead)
	w, err := age.Encrypt(&sealed, e.recipient)
	if err == nil {
		_, err = w.Write(data)
		err = errors.Join(err, w.Close())
	}
	if err != nil {
		return fmt.Errorf("encrypt %s: %w", name, err)
	}
	return e.Store.Put(ctx, name, sealed.Bytes())
}

// Get implements Store, with one request for a range that starts in the first chunk and two for any other, unless
// the object's header has just been read.
//
// It opens the chunks itself, because age.DecryptReaderAt needs the object's size and its last chunk. That would take
// more requests, and damage to the last chunk would make the whole object unreadable.
func (e *encrypted) Get(ctx context.Context, name string, offset, length int64) ([]byte, error) {
	first := offset / chunkSize
	sealedLength := int64(ToEnd)
	if length != ToEnd {
		// One more byte shows whether the last chunk of the range is the last of the object.
		sealedLength = ((offset+max(length, 1)-1)/chunkSize-first+1)*sealedChunkSize + 1
	}
	keyID, _ := ctx.Value(keyReportKey{}).(*uint64)
	if h, isCached := e.headers.get(name); isCached && first > 0 && keyID == nil {
		sealed, err := e.Store.Get(ctx, name, h.start+first*sealedChunkSize, sealedLength)
		if err != nil {
			return nil, err
		}
		// After an error, the object may have been written again with another header.
		data, err := openChunks(h.aead, sealed, first, int64(len(sealed)) == sealedLength)
		if err == nil && len(data) > 0 {
			return clip(data, offset%chunkSize, length), nil
		}
	}
	headLength := int64(maxHeaderSize)
	if first == 0 && length == ToEnd {
		headLength = ToEnd
	} else if first == 0 {
		headLength += sealedLength
	}
	head, err := e.Store.Get(ctx, name, 0, headLength)
	if err != nil {
		return nil, err
	}
	aead, start, err := e.openHeader(head, keyID)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	e.headers.put(name, aead, start)
	sealed := clip(head, start, sealedLength)
	if first > 0 {
		if sealed, err = e.Store.Get(ctx, name, start+first*sealedChunkSize, sealedLength); err != nil {
			return nil, err
		}
	} else if len(sealed) == 0 {
		return nil, fmt.Errorf("%s: %w: it ends after its encryption header", name, ErrCorrupt)
	}
	data, err := openChunks(aead, sealed, first, int64(len(sealed)) == sealedLength)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	return clip(data, offset%chunkSize, length), nil
}

// openHeader returns the cipher of an object's chunks, and the position of the first one. It sets keyID, unless that
// is nil.
func (e *encrypted) openHeader(head []byte, keyID *uint64) (aead cipher.AEAD, start int64, err error) {
	if len(head) >= len(ageMagic) && !bytes.HasPrefix(head, []byte(ageMagic)) {
		return nil, 0, ErrNotEncrypted
	}
	header, err := age.ExtractHeader(bytes.NewReader(clip(head, 0, maxHeaderSize-nonceSize)))
	if err != nil || len(head) < len(header)+nonceSize {
		return nil, 0, fmt.Errorf("%w: its encryption header is invalid", ErrCorrupt)
	}
	var fileKey []byte
	for _, identity := range e.identities {
		fileKey, err = age.DecryptHeader(header, identity)
		if err == nil && keyID != nil {
			*keyID = keyIDOf(identity)
		}
		if _, isOtherKey := errors.AsType[*age.NoIdentityMatchError](err); !isOtherKey {
			break
		}
	}
	if _, ok := errors.AsType[*age.NoIdentityMatchError](err); ok {
		return nil, 0, fmt.Errorf("%w; add the key that it was written with to %s", ErrKey, e.keyFile)
	} else if err != nil {
		return nil, 0, fmt.Errorf("%w: its encryption header does not authenticate", ErrCorrupt)
	}
	key, err := hkdf.Key(sha256.New, fileKey, head[len(header):][:nonceSize], "payload", chacha20poly1305.KeySize)
	if err == nil {
		aead, err = chacha20poly1305.New(key)
	}
	return aead, int64(len(header) + nonceSize), err
}

// openChunks decrypts consecutive chunks in place. If continues is set, sealed ends with one byte of a further chunk.
// Otherwise it ends with the object's last chunk, which is sealed as such, so that truncation is detected.
func openChunks(aead cipher.AEAD, sealed []byte, index int64, continues bool) ([]byte, error) {
	if continues {
		sealed = sealed[:len(sealed)-1]
	}
	data := sealed[:0]
	for ; len(sealed) > 0; index++ {
		chunk := sealed[:min(len(sealed), sealedChunkSize)]
		sealed = sealed[len(chunk):]
		var nonce [chacha20poly1305.NonceSize]byte
		binary.BigEndian.PutUint64(nonce[3:], uint64(index))
		if len(sealed) == 0 && !continues {
			nonce[len(nonce)-1] = 1
		}
		plain, err := aead.Open(chunk[:0], nonce[:], chunk, nil)
		if err != nil {
			return nil, fmt.Errorf("%w: its chunk at byte %d does not authenticate", ErrCorrupt, index*chunkSize)
		}
		data = append(data, plain...)
	}
	return data, nil
}

// readText reads a file in any of the encodings and with any of the line endings that editors and shells write.
func readText(file string) (string, error) {
	text, err := userfile.Credentials.Read(vfs.OS, file)
	if err != nil {
		return "", err
	}
	if text, err = textfile.DecodeAll(text); err != nil {
		return "", fmt.Errorf("%s: %w", file, err)
	}
	return string(textfile.NormalizeNewlines(text)), nil
}
