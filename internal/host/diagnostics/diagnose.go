package diagnostics

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"runtime"
	"runtime/pprof"
	"slices"
	"strings"
	"time"

	"github.com/pelletier/go-toml/v2"
	"golang.org/x/sys/unix"

	"dfs/internal/api/control"
	"dfs/internal/host/config"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/tasks"
)

const (
	// Patience is how long a diagnosis waits for its files, beyond the time of the profile.
	Patience = 5 * time.Second

	// maxSize bounds the files of a diagnosis, so that the reply fits in control.MaxResponse.
	maxSize = control.MaxResponse - 64<<10

	// profileSuffix ends the names of the profiles. All other files are text.
	profileSuffix = ".pprof"
	storedLogName = "stored-log.txt"
)

// A Process is a running node or client.
type Process struct {
	Config config.Config
	Status func(context.Context) (*control.Status, error)
	Log    *Log
}

// A source makes one file of a diagnosis. The file is left out if it is empty.
type source func(context.Context) ([]byte, error)

// Diagnose handles control.Diagnose.
func (p Process) Diagnose(ctx context.Context, req control.DiagnosisRequest) (control.Diagnosis, error) {
	sources := map[string]source{
		"version.txt":    version,
		"settings.toml":  func(context.Context) ([]byte, error) { return toml.Marshal(p.Config) },
		"status.json":    p.status,
		"log.txt":        func(context.Context) ([]byte, error) { return p.Log.text(), nil },
		storedLogName:    func(ctx context.Context) ([]byte, error) { return storedLog(ctx, p.Config.Data) },
		"goroutines.txt": profile("goroutine", 2), // with the state of each, and how long that has lasted
		"heap.pprof":     profile("heap", 0),
	}
	period := min(req.Profile, control.MaxProfile)
	if period > 0 {
		sources["cpu.pprof"] = cpuProfile(period)
	}
	return collect(ctx, sources, max(period, 0)+Patience), nil
}

// Remains returns the diagnosis for a data directory on this machine whose process does not answer.
func Remains(ctx context.Context, data string) control.Diagnosis {
	log := func(ctx context.Context) ([]byte, error) { return storedLog(ctx, data) }
	return collect(ctx, map[string]source{storedLogName: log}, Patience)
}

// collect runs the sources side by side, and leaves behind those that have not ended in time. A process whose status
// waits for a lock thus still returns its goroutines, which show who holds the lock.
func collect(ctx context.Context, sources map[string]source, limit time.Duration) control.Diagnosis {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	type result struct {
		name    string
		content []byte
		err     error
	}
	d := control.Diagnosis{Files: map[string][]byte{}, Missing: map[string]string{}}
	results := make(chan result, len(sources))
	for name, read := range sources {
		d.Missing[name] = "it was not ready in time"
		go func() {
			content, err := read(ctx)
			results <- result{name, content, err}
		}()
	}
	var all []result
	for len(all) < len(sources) && ctx.Err() == nil {
		select {
		case r := <-results:
			all = append(all, r)
		case <-ctx.Done():
		}
	}
	for _, r := range all {
		delete(d.Missing, r.name)
		switch {
		case r.err != nil:
			d.Missing[r.name] = string(Redact([]byte(r.err.Error())))
		case len(r.content) == 0:
		case strings.HasSuffix(r.name, profileSuffix):
			d.Files[r.name] = r.content
		default:
			d.Files[r.name] = Redact(r.content)
		}
	}
	dropLargest(d)
	return d
}

// dropLargest removes the largest files of d until the others fit in a reply.
func dropLargest(d control.Diagnosis) {
	room := maxSize
	bySize := func(a, b string) int { return len(d.Files[a]) - len(d.Files[b]) }
	for _, name := range slices.SortedFunc(maps.Keys(d.Files), bySize) {
		room -= len(d.Files[name])
		if room < 0 {
			d.Missing[name] = fmt.Sprintf("its %d bytes do not fit in the reply", len(d.Files[name]))
			delete(d.Files, name)
		}
	}
}

func version(context.Context) ([]byte, error) {
	var system unix.Utsname
	err := unix.Uname(&system)
	return fmt.Appendf(nil, "dfs      %s\ndata     %v\ngo       %s %s\nkernel   %s\ncpus     %d\n",
		dataformat.Self().Version(), dataformat.Supported(), runtime.Version(), runtime.GOARCH,
		unix.ByteSliceToString(system.Release[:]), runtime.NumCPU()), err
}

func (p Process) status(ctx context.Context) ([]byte, error) {
	st, err := p.Status(ctx)
	if err != nil {
		return nil, err
	}
	return json.MarshalIndent(st, "", "  ")
}

// profile returns the source of a profile of package pprof. debug is as in pprof.Profile.WriteTo.
func profile(name string, debug int) source {
	return func(context.Context) ([]byte, error) {
		var b bytes.Buffer
		err := pprof.Lookup(name).WriteTo(&b, debug)
		return b.Bytes(), err
	}
}

func cpuProfile(period time.Duration) source {
	return func(ctx context.Context) ([]byte, error) {
		var b bytes.Buffer
		if err := pprof.StartCPUProfile(&b); err != nil { // a process takes one at a time
			return nil, err
		}
		tasks.Sleep(ctx, period)
		pprof.StopCPUProfile()
		return b.Bytes(), nil
	}
}
