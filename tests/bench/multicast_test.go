package bench

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"testing"
	"time"
)

// workerEnv is the environment variable that makes the test binary run as a worker.
const workerEnv = "DFS_BENCH_TEST_WORKER"

func TestMain(m *testing.M) {
	if os.Getenv(workerEnv) != "" {
		if err := RunWorker(context.Background(), os.Stdin, os.Stdout); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		return
	}
	os.Exit(m.Run())
}

func shortConfig(t *testing.T) Multicast {
	return Multicast{
		Members: 3, Senders: []int{3, 1}, Sizes: []int{64, 100_000}, Window: 100, Ring: 1 << 20,
		WarmUp: 10 * time.Millisecond, Time: 250 * time.Millisecond, Rounds: 1, Latency: true,
		Worker: func(ctx context.Context) *exec.Cmd {
			cmd := exec.CommandContext(ctx, os.Args[0])
			cmd.Env = append(os.Environ(), workerEnv+"=1")
			cmd.Stderr = os.Stderr
			return cmd
		},
		Progress: func(text string) { t.Log(text) },
	}
}

func check(t *testing.T, c Multicast, rows []MulticastResult) {
	if len(rows) != len(c.Senders)*len(c.Sizes) {
		t.Fatalf("%d rows", len(rows))
	}
	for _, r := range rows {
		if r.PerSecond <= 0 || r.BytesRate != r.PerSecond*float64(r.Size) ||
			r.Closed == nil || r.Closed.N == 0 || r.Closed.P50 > r.Closed.P999 {
			t.Errorf("%+v, %+v", r, r.Closed)
		}
		if !c.InProcess && (r.Limit <= 0 || r.Ratio <= 0) {
			t.Errorf("no baseline in %+v", r)
		}
	}
}

// Every case has a result, including its baseline.
func TestMulticastProcesses(t *testing.T) {
	c := shortConfig(t)
	rows, err := c.Run(context.Background())
	if err != nil {
		t.Fatal(err)
	}
	check(t, c, rows)
}

func TestMulticastInProcess(t *testing.T) {
	c := shortConfig(t)
	c.InProcess = true
	rows, err := c.Run(context.Background())
	if err != nil {
		t.Fatal(err)
	}
	check(t, c, rows)
}

// A single member has no baseline. Its baseline rate would be NaN, which JSON cannot encode.
func TestMulticastSingleMember(t *testing.T) {
	c := shortConfig(t)
	c.Members, c.Senders, c.Sizes = 1, []int{1}, []int{64}
	rows, err := c.Run(context.Background())
	if err != nil {
		t.Fatal(err)
	}
	if text, err := json.Marshal(rows); err != nil || rows[0].Bare != nil {
		t.Errorf("%s, %v", text, err)
	}
}

// Run fails if a message does not fit in a ring.
func TestMulticastTooLarge(t *testing.T) {
	for _, inProcess := range []bool{false, true} {
		c := shortConfig(t)
		c.Sizes, c.InProcess = []int{1 << 20}, inProcess
		if rows, err := c.Run(context.Background()); err == nil {
			t.Errorf("got %+v", rows)
		}
	}
}

// A cancelled benchmark returns context.Canceled and skips the remaining cases.
func TestInterrupted(t *testing.T) {
	for _, inProcess := range []bool{false, true} {
		ctx, interrupt := context.WithCancel(context.Background())
		c, cases := shortConfig(t), 0
		c.InProcess = inProcess
		c.Progress = func(string) { cases++; interrupt() }
		if _, err := c.Run(ctx); err != context.Canceled || cases != 1 {
			t.Errorf("InProcess=%v: got %v after %d cases", inProcess, err, cases)
		}
	}
}

// The reported rate is that of the slowest member.
func TestRateOfSlowestMember(t *testing.T) {
	r := Multicast{}.summarize(Load{Members: 2, Senders: 1, Size: 10}, []Measurement{
		{Delivered: 1000, Elapsed: time.Second, Steps: 10}, {Delivered: 1000, Elapsed: 2 * time.Second, Steps: 10},
	})
	if r.PerSecond != 500 || r.BytesRate != 5000 || r.Batch != 100 {
		t.Errorf("%+v", r)
	}
}

// The median is always a measured value, even for an even number of rounds.
func TestMedian(t *testing.T) {
	id := func(f float64) float64 { return f }
	for _, c := range []struct {
		want float64
		of   []float64
	}{{3, []float64{3}}, {2, []float64{9, 2}}, {5, []float64{9, 5, 1}}, {2, []float64{9, 2, 5, 1}}} {
		if got := medianBy(c.of, id); got != c.want {
			t.Errorf("median of %v is %v", c.of, got)
		}
	}
}
