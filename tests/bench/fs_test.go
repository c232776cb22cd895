package bench

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// Every workload runs once per round and leaves no files behind.
func TestWorkloads(t *testing.T) {
	dir := t.TempDir()
	c := FS{Dirs: []string{dir, dir, dir}, Rounds: 2, Scale: 0.01, Progress: func(text string) { t.Log(text) }}
	rows, err := c.Run(context.Background())
	if err != nil {
		t.Fatal(err)
	}
	if want := len(WorkloadNames()) - 2; len(rows) != want { // a local directory has no snapshots
		t.Fatalf("got %d rows, want %d", len(rows), want)
	}
	for _, r := range rows {
		if r.Rate <= 0 || len(r.Rates) != 2 || r.Latency.P50 > r.Latency.P999 {
			t.Errorf("%+v", r)
		}
		if r.Stale > 0 {
			t.Errorf("%s: stale reads within a single local directory", r.Name)
		}
	}
	if left, err := os.ReadDir(dir); err != nil || len(left) > 0 {
		t.Errorf("files left behind: %v, %v", left, err)
	}
}

// A second filesystem takes the place of the loopback mount.
func TestAgainst(t *testing.T) {
	c := FS{
		Dirs: []string{t.TempDir()}, Against: []string{t.TempDir()}, Only: []string{"mkdir"}, Rounds: 2, Scale: 0.01,
		Progress: func(string) {},
	}
	rows, err := c.Run(context.Background())
	if err != nil || len(rows) != 1 || rows[0].Ratio <= 0 || len(rows[0].Baseline.Rates) != 2 {
		t.Fatalf("got %+v, %v", rows, err)
	}
}

// Run rejects directories that do not show the same files, and still cleans up.
func TestNotOneFilesystem(t *testing.T) {
	one, two := t.TempDir(), t.TempDir()
	c := FS{Dirs: []string{one, two}, Scale: 0.01, Progress: func(string) {}}
	if rows, err := c.Run(context.Background()); err == nil {
		t.Fatalf("got %v", rows)
	}
	for _, dir := range []string{one, two} {
		if left, err := os.ReadDir(dir); err != nil || len(left) > 0 {
			t.Errorf("files left behind: %v, %v", left, err)
		}
	}
}

// Run reports an unclean exit of the baseline process, and still cleans up.
func TestBaselineProcessFailure(t *testing.T) {
	dir := t.TempDir()
	c := FS{Dirs: []string{dir}, Only: []string{"mkdir"}, Scale: 0.01, DiskDir: dir, Progress: func(string) {}}
	c.Baseline = func(ctx context.Context, _, _ string) *exec.Cmd {
		return exec.CommandContext(ctx, "sh", "-c", "echo; cat; exit 1")
	}
	if rows, err := c.Run(context.Background()); err == nil {
		t.Errorf("got %v", rows)
	}
	if left, err := os.ReadDir(dir); err != nil || len(left) > 0 {
		t.Errorf("files left behind: %v, %v", left, err)
	}
}

// Selecting a workload also selects its prerequisites, and nothing else.
func TestSelectWorkloads(t *testing.T) {
	chosen, err := FS{Only: []string{"unlink", "mkdir"}}.selectWorkloads()
	if err != nil {
		t.Fatal(err)
	}
	var names []string
	for _, w := range chosen {
		names = append(names, w.name)
	}
	if got := filepath.Join(names...); got != "create + write 4 KiB + close/rename/unlink/mkdir" {
		t.Errorf("got %v", names)
	}
	if _, err := (FS{Only: []string{"fly"}}).selectWorkloads(); err == nil {
		t.Error("an unknown workload was accepted")
	}
	for _, w := range workloads {
		if strings.Contains(w.name, ",") {
			t.Errorf("%q cannot be used in a comma-separated list", w.name)
		}
		for _, need := range w.needs {
			if _, err := (FS{Only: []string{need}}).selectWorkloads(); err != nil {
				t.Errorf("%s needs %s: %v", w.name, need, err)
			}
		}
	}
}

// A missing counter reads as 0, and awaitCounter returns once the counter reaches its target.
func TestAwaitCounter(t *testing.T) {
	name := filepath.Join(t.TempDir(), "number")
	if got, err := readCounter(name); err != nil || got != 0 {
		t.Fatalf("%d, %v", got, err)
	}
	seen := make(chan int, 1)
	go func() {
		_, reads, err := awaitCounter(name, 2)
		if err != nil {
			t.Error(err)
		}
		seen <- reads
	}()
	if err := writeCounter(name, 1); err != nil {
		t.Fatal(err)
	}
	if err := writeCounter(name, 2); err != nil {
		t.Fatal(err)
	}
	select {
	case reads := <-seen:
		if reads < 1 {
			t.Errorf("got %d reads, want at least 1", reads)
		}
	case <-time.After(visibilityTimeout):
		t.Fatal("awaitCounter did not return")
	}
}

// A workload that fails on one filesystem does not keep Compare from measuring the others.
func TestCompare(t *testing.T) {
	good, bad := t.TempDir(), t.TempDir()
	c := FS{Only: []string{"mkdir", SequentialWrite}, Rounds: 2, Scale: 0.01, FileSize: 1}
	c.Progress = func(text string) {
		if text == "round 2: mkdir" {
			os.RemoveAll(bad)
		}
	}
	result, err := c.Compare(t.Context(), []Filesystem{{Dirs: []string{bad}}, {Dirs: []string{good}}})
	if err != nil || len(result.Rows) != 2 {
		t.Fatalf("got %+v, %v", result, err)
	}
	for _, row := range result.Rows {
		for k, cell := range row.Cells {
			failed := row.Name == "mkdir" && k == 0
			if failed != (cell.Err != nil) || failed != (cell.Rate == 0) || failed == (len(cell.Rates) == 2) {
				t.Errorf("%s on filesystem %d: %+v", row.Name, k, cell)
			}
		}
	}
}
