package testenv

import (
	"fmt"
	"iter"
	"math/rand/v2"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"testing"

	"dfs/internal/linux/kernel"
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

// Lacks ends a test that has found a feature of the kernel missing. If the kernel is older than the feature, the
// test is skipped in spite of DFS_NO_SKIP, because docs/kernels.md lists that lack. Otherwise Lacks is Unavailable.
func Lacks(t testing.TB, feature kernel.Feature) {
	t.Helper()
	if Predates(feature) {
		t.Skipf("the kernel lacks %s, which came with Linux %s", feature.Name, feature.Since)
	}
	Unavailable(t, "%s is missing, although the kernel is new enough; see docs/kernels.md", feature.Name)
}

// NeedKernel skips a test if the running kernel is older than a feature that the test cannot detect.
func NeedKernel(t testing.TB, feature kernel.Feature) {
	t.Helper()
	if Predates(feature) {
		Lacks(t, feature)
	}
}

// Predates reports whether the running kernel is older than the release that has added a feature.
func Predates(feature kernel.Feature) bool {
	release, _ := os.ReadFile("/proc/sys/kernel/osrelease")
	return len(release) > 0 && slices.Compare(version(string(release)), version(feature.Since)) < 0
}

// version returns the first two numbers of a release of Linux.
func version(release string) []int {
	numbers := make([]int, 2)
	_, _ = fmt.Sscanf(release, "%d.%d", &numbers[0], &numbers[1])
	return numbers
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
