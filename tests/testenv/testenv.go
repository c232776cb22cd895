package testenv

import (
	"fmt"
	"iter"
	"math/rand/v2"
	"os"
	"os/exec"
	"strconv"
	"testing"
)

// Replay returns the seed in DFS_SEED and whether there is one. A malformed value fails the test.
func Replay(t testing.TB) (seed uint64, ok bool) {
	t.Helper()
	text := os.Getenv("DFS_SEED")
	if text == "" {
		return 0, false
	}
	seed, err := strconv.ParseUint(text, 10, 64)
	if err != nil {
		t.Fatalf("DFS_SEED=%s: want the decimal number that a test printed", text)
	}
	return seed, true
}

// Rand returns a generator seeded from DFS_SEED, or else at random, and prints the seed. The
// generator is not safe for concurrent use.
func Rand(t testing.TB) *rand.Rand {
	t.Helper()
	seed, ok := Replay(t)
	if !ok {
		seed = rand.Uint64()
	}
	printSeed(t, seed)
	return rand.New(rand.NewPCG(seed, 0))
}

// Seeds yields n consecutive seeds starting at first, or only DFS_SEED if that is set. It stops at
// the first seed with which the test fails or panics, and prints it.
func Seeds(t testing.TB, first uint64, n int) iter.Seq[uint64] {
	t.Helper()
	if seed, ok := Replay(t); ok {
		first, n = seed, 1
	}
	return func(yield func(uint64) bool) {
		seed, left := first, n
		defer func() {
			if left > 0 {
				printSeed(t, seed)
			}
		}()
		for left > 0 && yield(seed) && !t.Failed() {
			seed++
			left--
		}
	}
}

// printSeed bypasses t.Log, whose buffer is lost when the test binary times out or is killed.
func printSeed(t testing.TB, seed uint64) {
	fmt.Fprintf(os.Stderr, "%s: replay with DFS_SEED=%d\n", t.Name(), seed)
}

// NoSkip reports whether DFS_NO_SKIP is set.
func NoSkip() bool { return os.Getenv("DFS_NO_SKIP") != "" }

// Unavailable ends a test that this machine cannot run. The test is skipped, or fails if
// DFS_NO_SKIP is set. The message should name what is missing.
func Unavailable(t testing.TB, format string, args ...any) {
	t.Helper()
	if NoSkip() {
		t.Fatalf("%s (DFS_NO_SKIP forbids skipping)", fmt.Sprintf(format, args...))
	}
	t.Skipf(format, args...)
}

// NeedPrograms calls Unavailable unless all the programs are on PATH.
func NeedPrograms(t testing.TB, programs ...string) {
	t.Helper()
	for _, program := range programs {
		if _, err := exec.LookPath(program); err != nil {
			Unavailable(t, "%s is not installed; see scripts/prepare", program)
		}
	}
}
