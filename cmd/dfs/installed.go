package main

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/cli/devcluster"
	"dfs/internal/host/mount"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/linux/execpath"
)

const (
	// probeTimeout limits a run of the installed binary that only serves the status.
	probeTimeout = 5 * time.Second
	// reprobeAfter is how long a failed run counts. The operator may have corrected the configuration since.
	reprobeAfter = 10 * time.Second
)

// probe runs the installed binary with the arguments of this process, and returns its fingerprint.
func probe(ctx context.Context) (mount.Fingerprint, error) {
	path, err := execpath.Get()
	if err != nil {
		return mount.Fingerprint{}, err
	}
	cmd := exec.CommandContext(ctx, path)
	cmd.Args = append(slices.Clone(os.Args), "--"+fingerprintFlag)
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	cmd.WaitDelay = time.Second
	text, err := cmd.Output()
	if err == nil {
		return mount.DecodeFingerprint(text), nil
	}
	why, rest, _ := strings.Cut(strings.TrimPrefix(stderr.String(), devcluster.ErrorPrefix), "\n")
	_, next, _ := strings.Cut(strings.TrimSpace(rest), "dfs: hint: ")
	if why != "" {
		err = fmt.Errorf("%w: %s", err, why)
	}
	return mount.DecodeFingerprint(text), hint.Add(errs.New(errs.NotSupported, "%s cannot take over: %v", path, err),
		"do not restart the process, because a restart would fail in the same way; %s",
		cmp.Or(next, "nothing has changed. Install the running version again, or correct the configuration"))
}

// An installation watches the binary that this process would execute after a restart. A package manager
// replaces that file and goes on, even if the reload fails. Without a warning in the status, the operator would
// go on too, and find out at the next power cut that no node starts.
type installation struct {
	ours func() (mount.Fingerprint, error)

	mu       sync.Mutex
	file     os.FileInfo // that was last probed
	probedAt time.Time
	theirs   mount.Fingerprint
	err      error
}

// check implements mount.Reload.Check. restart tells the operator how to restart the process.
func (in *installation) check(ctx context.Context, restart string) (handover int, _ error) {
	theirs, err := probe(ctx)
	if ctx.Err() != nil {
		return 0, ctx.Err() // the run says nothing about the binary
	}
	in.mu.Lock()
	in.file = nil // examine runs the binary again
	in.err = err
	in.mu.Unlock()
	if err != nil {
		return 0, err
	}
	ours, err := in.ours()
	if err != nil {
		return 0, err
	}
	return ours.CheckTakeover(theirs, restart)
}

// examine implements mount.Reload.Installed. It runs the installed binary only if that has changed, or has failed.
// The running binary can fail too, when a reload finds a fault in the configuration.
func (in *installation) examine(ctx context.Context) control.Installed {
	path, err := execpath.Get()
	var file os.FileInfo
	if err == nil {
		file, err = os.Stat(path)
	}
	if err != nil {
		return control.Installed{Problem: err.Error()}
	}
	running, err := os.Stat("/proc/self/exe")
	in.mu.Lock()
	defer in.mu.Unlock()
	if in.err == nil && (err != nil || os.SameFile(file, running)) {
		return control.Installed{}
	}
	same := in.file != nil && os.SameFile(file, in.file) && file.ModTime().Equal(in.file.ModTime())
	if !same || in.err != nil && time.Since(in.probedAt) > reprobeAfter {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), probeTimeout) // the result outlasts the caller
		defer cancel()
		in.theirs, in.err = probe(ctx)
		in.file = file
		in.probedAt = time.Now()
	}
	err = in.err
	if ours, failed := in.ours(); err == nil && failed == nil {
		err = ours.CheckStart(in.theirs)
	}
	result := control.Installed{Build: in.theirs.Build}
	if err != nil {
		result.Problem = err.Error()
	}
	return result
}
