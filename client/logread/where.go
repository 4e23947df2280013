package logread

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"runtime"
	"runtime/metrics"
	"slices"
	"sync/atomic"

	"github.com/itchyny/gojq"
	"github.com/twmb/franz-go/pkg/kgo"

	"chronik.dev/chronik/client/schemas"
	"chronik.dev/chronik/internal/exit"
)

// An expression may take baseSteps instructions for a record, and stepsPerByte for each byte of its value.
const (
	baseSteps    = 1_000_000
	stepsPerByte = 200
)

// While an expression runs for a record, the live heap may grow by baseMemory, and memoryPerByte for each byte of the
// value. The heap is measured every memoryInterval instructions, which most expressions do not reach.
const (
	baseMemory     = 128 << 20
	memoryPerByte  = 100
	memoryInterval = 32
)

// ErrEndless means that an expression has exceeded its instructions or its memory. It then fails for all further
// records.
var ErrEndless = exit.Usagef("the expression does not end, or needs too much memory; check its loops and its recursion")

// ExpressionError means that the text of an expression is not valid.
type ExpressionError struct{ error }

// whereVariables are in the order of the values in expression.matches.
var whereVariables = []string{"$key", "$headers", "$partition", "$offset", "$timestamp"}

// expression is a condition in the language of jq. Its input is the value of a record.
type expression struct {
	code      *gojq.Code
	isEndless atomic.Bool
}

func compileExpression(text string) (*expression, error) {
	query, err := gojq.Parse(text)
	if syntax, ok := errors.AsType[*gojq.ParseError](err); ok {
		err = fmt.Errorf("%w at byte %d", err, syntax.Offset)
	}
	if err == nil && endsInAssignment(query) {
		err = errors.New("= assigns, and would match every record; compare with ==")
	}
	var code *gojq.Code
	// gojq loads the environment when it compiles env or $ENV. Without a loader, every variable would be null.
	readsEnvironment := false
	if err == nil {
		code, err = gojq.Compile(query, gojq.WithVariables(whereVariables), gojq.WithEnvironLoader(func() []string {
			readsEnvironment = true
			return nil
		}))
	}
	if err == nil && readsEnvironment {
		err = errors.New("env and $ENV are not available, so write the value into the expression")
	}
	if err != nil {
		return nil, ExpressionError{fmt.Errorf(`%w; an example is .id == 4711 and .state == "paid"`, err)}
	}
	return &expression{code: code}, nil
}

// endsInAssignment reports whether the truth of a query is that of an assignment, which is a mistyped comparison.
func endsInAssignment(q *gojq.Query) bool {
	switch {
	case q == nil:
		return false
	case q.Term != nil && q.Term.Func != nil && q.Term.Func.Name == "select":
		return slices.ContainsFunc(q.Term.Func.Args, endsInAssignment)
	case q.Term != nil:
		return endsInAssignment(q.Term.Query)
	case q.Op == gojq.OpAnd || q.Op == gojq.OpOr:
		return endsInAssignment(q.Left) || endsInAssignment(q.Right)
	case q.Op == gojq.OpPipe:
		return endsInAssignment(q.Right)
	}
	return q.Op == gojq.OpAssign
}

// matches reports whether any result of the expression is neither false nor null.
func (e *expression) matches(r *kgo.Record, decoded *schemas.Record) (bool, error) {
	if e.isEndless.Load() {
		return false, ErrEndless
	}
	text := decoded.DecodedValue.Or(r.Value)
	value, isJSON := parseValue(text)
	key := toString(r.Key)
	if decoded.DecodedKey.JSON != nil {
		key, _ = parseValue(decoded.DecodedKey.JSON)
	}
	headers := make(map[string]any, len(r.Headers))
	for _, h := range r.Headers {
		headers[h.Key] = toString(h.Value)
	}
	budget := &stepBudget{
		Context: context.Background(), left: baseSteps + stepsPerByte*len(text),
		memory: baseMemory + memoryPerByte*int64(len(text)),
	}
	results := e.code.RunWithContext(budget, value, key, headers, int(r.Partition), int(r.Offset),
		int(r.Timestamp.UnixMilli()))
	for result, ok := results.Next(); ok; result, ok = results.Next() {
		switch err, isError := result.(error); {
		case budget.left < 0:
			e.isEndless.Store(true)
			return false, ErrEndless
		case isError && !isJSON:
			return false, explainText(r.Value, &decoded.DecodedValue)
		case isError:
			return false, fmt.Errorf("%.200s", err)
		case result != nil && result != false:
			return true, nil
		}
	}
	return false, nil
}

// explainText returns why a value has no fields.
func explainText(value []byte, decoded *schemas.Field) error {
	switch {
	case decoded.HasSchema():
		return fmt.Errorf("the value is not decoded: %w", decoded.Failure)
	case decoded.IsZero() && bytes.HasPrefix(value, []byte{0}):
		return errors.New("the value is not JSON; if it has a schema, pass --decode")
	}
	return errors.New("the value is not JSON")
}

// parseValue returns the JSON in text, or else text as a string. Numbers keep all their digits.
func parseValue(text []byte) (value any, isJSON bool) {
	if text == nil {
		return nil, true
	}
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.UseNumber()
	if decoder.Decode(&value) != nil || len(bytes.TrimSpace(text[decoder.InputOffset():])) > 0 {
		return string(text), false
	}
	return value, true
}

func toString(data []byte) any {
	if data == nil {
		return nil
	}
	return string(data)
}

// stepBudget is a context that ends after a number of instructions, because gojq calls Done before each. Unlike a
// timeout, it selects the same records on a busy machine. It also ends when the heap has grown too much, because a few
// instructions can double a value.
type stepBudget struct {
	context.Context
	left, taken int
	memory      int64 // by how much the heap may grow
	firstHeap   int64 // 0 until it has been measured
}

// exceedsMemory reports whether the live heap has grown by more than b.memory since the first call.
func (b *stepBudget) exceedsMemory() bool {
	heap := measureHeap()
	b.firstHeap = cmp.Or(b.firstHeap, heap)
	// The measurement includes garbage. The margin keeps an expression near its limit from collecting at every call.
	if heap-b.firstHeap <= 2*b.memory {
		return false
	}
	runtime.GC()
	return measureHeap()-b.firstHeap > b.memory
}

func measureHeap() int64 {
	sample := []metrics.Sample{{Name: "/memory/classes/heap/objects:bytes"}}
	metrics.Read(sample)
	return int64(sample[0].Value.Uint64())
}

var closedChannel = func() chan struct{} {
	c := make(chan struct{})
	close(c)
	return c
}()

// Done implements context.Context.
func (b *stepBudget) Done() <-chan struct{} {
	b.left--
	b.taken++
	if b.taken%memoryInterval == 0 && b.exceedsMemory() {
		b.left = -1
	}
	if b.left < 0 {
		return closedChannel
	}
	return nil
}

// Err implements context.Context.
func (b *stepBudget) Err() error {
	if b.left < 0 {
		return context.Canceled
	}
	return nil
}
