package main

import (
	"fmt"
	"io"
	"os"
	"sync"
	"time"

	"github.com/schollz/progressbar/v3"
	"golang.org/x/term"

	"dfs/internal/cli/describe"
)

// A progress is a progress bar on stderr. A nil *progress shows nothing, so callers need not check.
// It is safe for concurrent use.
type progress struct {
	out   io.Writer
	bytes bool

	mu    sync.Mutex
	bar   *progressbar.ProgressBar // nil while nothing is shown
	total int64                    // of bar; -1 if it is unknown
}

// A progressUnit is what a progress counts.
type progressUnit int

const (
	inItems progressUnit = iota
	inBytes
)

// progressPeriod is the shortest time between two drawings of a bar.
const progressPeriod = 100 * time.Millisecond

// newProgress returns a bar that appears with the first call of set. It returns nil if stderr is not
// a terminal, or if the command prints JSON. The caller must clear the bar before it prints.
func (e *env) newProgress(unit progressUnit, asJSON bool) *progress {
	if asJSON || !isTerminal(e.stderr) || os.Getenv("TERM") == "dumb" {
		return nil
	}
	return &progress{out: e.stderr, bytes: unit == inBytes}
}

// isTerminal reports whether a stream is a terminal.
func isTerminal(stream any) bool {
	f, ok := stream.(*os.File)
	return ok && term.IsTerminal(int(f.Fd()))
}

// set shows that done of total units of an activity are complete. A total of 0 means unknown. The
// bar disappears when done reaches the total.
func (p *progress) set(activity string, done, total int64) {
	if p == nil {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if total > 0 && done >= total {
		p.clearLocked()
		return
	}
	switch { // the library would add a rate, which is wrong for work that began before the bar
	case p.bytes && total > 0:
		activity += ": " + describe.Bytes(done) + " of " + describe.Bytes(total)
	case p.bytes:
		activity += ": " + describe.Bytes(done)
	case total > 0:
		activity += fmt.Sprintf(": %d of %d", done, total)
	default:
		activity += fmt.Sprintf(": %d", done)
	}
	if total == 0 {
		total = -1
	}
	if p.bar == nil || total < p.total || total > 0 && p.total < 0 {
		p.clearLocked()
		p.bar = progressbar.NewOptions64(total, progressbar.OptionSetWriter(p.out), progressbar.OptionSetWidth(20),
			progressbar.OptionSetDescription(activity), progressbar.OptionThrottle(progressPeriod),
			progressbar.OptionSetPredictTime(false), progressbar.OptionSetElapsedTime(true),
			progressbar.OptionSetSpinnerChangeInterval(0))
	} else if total > p.total {
		p.bar.ChangeMax64(total)
	}
	p.total = total
	_ = p.bar.Set64(done) // a terminal that fails is no reason to stop
	p.bar.Describe(activity)
}

// clear removes the bar from the terminal, until the next call of set.
func (p *progress) clear() {
	if p == nil {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.clearLocked()
}

func (p *progress) clearLocked() {
	if p.bar != nil {
		_ = p.bar.Clear()
		p.bar = nil
	}
}

// Write prints whole lines in place of the bar, which the next call of set draws again.
func (p *progress) Write(lines []byte) (int, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.bar != nil {
		_ = p.bar.Clear()
	}
	return p.out.Write(lines)
}
