package sasl

import (
	"crypto/hmac"
	"crypto/pbkdf2"
	"crypto/sha256"
	"crypto/subtle"
	"encoding/base64"
	"strings"
	"testing"

	"chronik.dev/chronik/broker/config"
	"chronik.dev/chronik/broker/metadata"
)

// TestRepeatedNonce authenticates as librdkafka before 2.6.1 does. The password and the server's nonce must still be
// right.
func TestRepeatedNonce(t *testing.T) {
	credential, err := NewCredential(config.ScramSHA256, "right")
	if err != nil {
		t.Fatal(err)
	}
	a := newAuthenticator(func(metadata.CredentialKey) *metadata.Credential { return credential },
		config.Mechanism{Name: config.ScramSHA256})
	sign := func(key []byte, text string) []byte {
		mac := hmac.New(sha256.New, key)
		mac.Write([]byte(text))
		return mac.Sum(nil)
	}
	for _, test := range []struct {
		password, nonce string // NONCE stands for the nonce in the server's message
		accepted        bool
	}{
		{"right", "clientNONCE", true}, {"wrong", "clientNONCE", false}, {"right", "otherNONCE", false},
		{"right", "clientclientOLD", false},
	} {
		c, _ := a.Begin(config.ScramSHA256)
		serverFirst, _, err := c.Step([]byte("n,,n=alice,r=client"))
		if err != nil {
			t.Fatal(err)
		}
		nonce, _, _ := strings.Cut(string(serverFirst[len("r="):]), ",")
		final := "c=biws,r=" + strings.Replace(test.nonce, "NONCE", nonce, 1)
		transcript := "n=alice,r=client," + string(serverFirst) + "," + final
		salted, _ := pbkdf2.Key(sha256.New, test.password, credential.Salt, MinIterations, sha256.Size)
		proof := sign(salted, "Client Key")
		storedKey := sha256.Sum256(proof)
		subtle.XORBytes(proof, proof, sign(storedKey[:], transcript))
		serverFinal, user, err := c.Step([]byte(final + ",p=" + base64.StdEncoding.EncodeToString(proof)))
		if (user != nil) != test.accepted || (err == nil) != test.accepted {
			t.Errorf("case %+v: the final step returned %v, %v; want it accepted: %t", test, user, err, test.accepted)
		}
		want := "v=" + base64.StdEncoding.EncodeToString(sign(sign(salted, "Server Key"), transcript))
		if user != nil && (user.Name != "alice" || string(serverFinal) != want) {
			t.Errorf("user %s, final message %s, want %s", user.Name, serverFinal, want)
		}
	}
}
