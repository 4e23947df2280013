package logread

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"chronik.dev/chronik/client/schemas"
)

func mustCompile(t *testing.T, expression string) Filter {
	t.Helper()
	filter, err := (&Criteria{Expressions: []string{expression}}).Compile()
	if err != nil {
		t.Fatalf("compiling %s failed: %v", expression, err)
	}
	return filter
}

func TestExpressions(t *testing.T) {
	for _, c := range []struct {
		expression, value string
		want              bool
		wantFailure       string
	}{
		{`.id == 471`, `{"id":471}`, true, ""},
		{`.id == 471`, `{"id":4711,"customer":471}`, false, ""},
		{`.id == 471`, `{"id":"471"}`, false, ""},
		{`.id == 9007199254740993`, `{"id":9007199254740992}`, false, ""},
		{`.id == 327267367867168100001`, `{"id":327267367867168100001}`, true, ""},
		{`.price > 400`, `{"price":450.5} `, true, ""},
		{`.items[].sku == "b"`, `{"items":[{"sku":"a"},{"sku":"b"}]}`, true, ""},
		{`select(.id == 1)`, `{"id":1}`, true, ""},
		{`.id`, `{"id":0}`, true, ""},
		{`.id`, `{}`, false, ""},
		{`$key == "7" and $headers.source == "web"`, `text`, true, ""},
		{`[$partition, $offset, $timestamp] == [2, 5, 1000]`, `text`, true, ""},
		{`test("^te")`, `text`, true, ""},
		{`.env == "prod" and (def env: 1; env) == 1`, `{"env":"prod"}`, true, ""},
		{`.id != 1`, `text`, false, "offset 5 of orders-2: the value is not JSON"},
		{`.id == 1`, `{"id":1} and more`, false, "not JSON"},
		{`.id == 1`, "\x00\x00\x00\x00\x01", false, "pass --decode"},
		{`.items.sku == 1`, `{"items":"a"}`, false, "expected an object"},
	} {
		r := &kgo.Record{
			Topic: "orders", Partition: 2, Offset: 5, Timestamp: time.UnixMilli(1000), Key: []byte("7"),
			Value: []byte(c.value), Headers: []kgo.RecordHeader{{Key: "source", Value: []byte("web")}},
		}
		var undecided Undecided
		got, err := mustCompile(t, c.expression).Matches(r, &schemas.Record{}, &undecided)
		hasFailed := undecided.Records > 0
		isExplained := hasFailed == (c.wantFailure != "") && strings.Contains(undecided.First, c.wantFailure)
		if got != c.want || err != nil || !isExplained {
			t.Errorf("%s on %q gave %v, the error %v and %+v; want %v and the failure %q", c.expression, c.value, got,
				err, undecided, c.want, c.wantFailure)
		}
	}
}

func TestExpressionSeesDecodedFields(t *testing.T) {
	var decoded schemas.Record
	decoded.DecodedKey.JSON = []byte(`{"shop":3}`)
	decoded.DecodedValue.JSON = []byte(`{"id":4711}`)
	r := &kgo.Record{Key: []byte{0}, Value: []byte{0}}
	if got, err := mustCompile(t, `.id == 4711 and $key.shop == 3`).Matches(r, &decoded, &Undecided{}); !got {
		t.Errorf("the decoded record does not match, with the error %v; want a match", err)
	}
}

func TestInvalidExpressions(t *testing.T) {
	for _, text := range []string{
		`.id ==`, `.state == paid`, `$value`, `input`, `.id = 1`, `.a == 1 and (.b = 2)`, `.a | select(.b = 2)`,
		`.customer != env.ERASED`, `.customer != $ENV.ERASED`, `def f: {$ENV}; f`,
	} {
		_, err := (&Criteria{Expressions: []string{text}}).Compile()
		if _, ok := errors.AsType[ExpressionError](err); !ok {
			t.Errorf("compiling %s gave the error %v, want an ExpressionError", text, err)
		}
	}
}

func TestEndlessExpressionFails(t *testing.T) {
	for _, text := range []string{`repeat(false)`, `def f: f; f`, `try (def f: f; f) catch true`} {
		_, err := mustCompile(t, text).Matches(&kgo.Record{}, &schemas.Record{}, &Undecided{})
		if !errors.Is(err, ErrEndless) {
			t.Errorf("%s gave the error %v, want %v", text, err, ErrEndless)
		}
	}
}

func TestGrowingExpressionFails(t *testing.T) {
	// The first ends by itself with 4 GiB, within its instructions. The second makes much garbage, and keeps little.
	for text, want := range map[string]error{
		`"x" | until(utf8bytelength > 4e9; . + .)`:        ErrEndless,
		`all(range(400); "x" * 1e6 | utf8bytelength > 0)`: nil,
	} {
		_, err := mustCompile(t, text).Matches(&kgo.Record{}, &schemas.Record{}, &Undecided{})
		if !errors.Is(err, want) {
			t.Errorf("%s gave the error %v, want %v", text, err, want)
		}
	}
}
