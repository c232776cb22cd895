package replicated_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"dfs/replicated"
)

// A journal is a list whose order shows the order of the updates.
type journal struct{ Lines []string }

var errEmptyLine = errors.New("empty line")

var (
	journals = replicated.NewType[journal]("journal")

	// write appends a line and returns the number of lines.
	write = replicated.NewUpdate(journals, "write", writeLine)
	lines = replicated.NewQuery(journals, "lines", readLines)
	crash = replicated.NewQuery(journals, "crash", func(j *journal, i int) (string, error) { return j.Lines[i], nil })
)

func writeLine(j *journal, _ replicated.Stamp, line string) (int, error) {
	if line == "" {
		return 0, fmt.Errorf("write: %w", errEmptyLine)
	}
	if j.Lines = append(j.Lines, line); line == "panic" {
		panic("after the change")
	}
	return len(j.Lines), nil
}

func readLines(j *journal, _ struct{}) ([]string, error) { return j.Lines, nil }

var none struct{}

// testContext returns a context that turns a hang into a failure.
func testContext(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	t.Cleanup(cancel)
	return ctx
}

// ok returns v. It panics on an error, which fails the test with the stack.
func ok[V any](v V, err error) V {
	check(err)
	return v
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func errOf[V any](_ V, err error) error { return err }

func wantError(t *testing.T, what string, err, want error) {
	t.Helper()
	if !errors.Is(err, want) {
		t.Errorf("%s: got error %v, want %v", what, err, want)
	}
}

func wantLines(t *testing.T, what string, got []string, want ...string) {
	t.Helper()
	if !slices.Equal(got, want) {
		t.Errorf("%s: got %d lines %.200v, want %d lines %.200v", what, len(got), fmt.Sprint(got), len(want), fmt.Sprint(want))
	}
}

// stamped writes a line and returns its stamp.
func stamped(ctx context.Context, s replicated.Shard[journal], line string) replicated.Stamp {
	return ok(ok(write.Send(ctx, s, line)).Delivered(ctx))
}

// eventually polls a condition that has no event to wait for.
func eventually(ctx context.Context, t *testing.T, what string, cond func() bool) {
	t.Helper()
	for !cond() {
		if ctx.Err() != nil {
			t.Fatalf("timed out waiting until %s", what)
		}
		time.Sleep(5 * time.Millisecond)
	}
}
