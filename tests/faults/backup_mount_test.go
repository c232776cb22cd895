package faults

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"dfs/internal/linux/mountpoint"
	"dfs/tests/storetest"
)

// A backupMount is a running dfs backup mount.
type backupMount struct {
	t        *testing.T
	dir, log string
}

// mountBackup mounts a backup until the end of the test, when SIGTERM must end the command without an error.
func mountBackup(t *testing.T, target string, key backupKey) backupMount {
	m := backupMount{t: t, dir: t.TempDir(), log: filepath.Join(t.TempDir(), "log")}
	log := must(os.Create(m.log))(t)
	defer log.Close()
	cmd := exec.CommandContext(t.Context(), binary, "backup", "mount", target, m.dir, "--identity", key.file)
	cmd.Stderr = log
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) }
	cmd.WaitDelay = waitTimeout
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := cmd.Wait(); err != context.Canceled {
			t.Errorf("the mount has ended with %v:\n%s", err, m.logged())
			mountpoint.Detach(m.dir)
		}
	})
	waitFor(t, "the backup to be mounted", func() bool { return strings.Contains(m.logged(), " is mounted") })
	return m
}

func (m backupMount) logged() string { return string(must(os.ReadFile(m.log))(m.t)) }

// run runs a script in the mount. It can use the command dfs.
func (m backupMount) run(script string) (string, error) {
	return tryShell(`dfs() { "$0" "$@"; }; cd "$1"; `+script, binary, m.dir)
}

// checkOutages freezes and kills the server under a mount that has not yet read the file copies/first.
func (m backupMount) checkOutages(server *storetest.Server) {
	t := m.t
	if err := server.Freeze(); err != nil {
		t.Fatal(err)
	}
	if out, err := m.run(`timeout 0.5 cat copies/first || echo $?; ls -lR tree >/dev/null`); out != "124\n" || err != nil {
		t.Errorf("with a server that hangs, a signal must end a read, and names must stay readable: %q, %v", out, err)
	}
	server.Stop()
	read := make(chan error, 1)
	go func() {
		_, err := m.run(`cmp copies/first copies/1`)
		read <- err
	}()
	waitFor(t, "the mount to say what it waits for", func() bool { return strings.Contains(m.logged(), "waiting to read") })
	if err := server.Restart(t.Context()); err != nil {
		t.Fatal(err)
	}
	if err := <-read; err != nil {
		t.Errorf("a read must outlast a restart of the server: %v\n%s", err, m.logged())
	}
}

// expectHistory compares directories, and the output of dfs log, with those of the cluster.
func (m backupMount) expectHistory(views []string, want map[string]string, wantLog string) {
	for i, got := range describeIn(m.t, m.dir, readAlways, views...) {
		if got != want[views[i]] {
			m.t.Fatalf("FT10: %s differs %s", views[i], firstDifference(got, want[views[i]]))
		}
	}
	if got := strings.ReplaceAll(must(m.run(logOfTree))(m.t), m.dir, ""); got != wantLog {
		m.t.Errorf("FT10: dfs log prints %s", firstDifference(got, wantLog))
	}
	must(m.run(`ls tree/@snapshots/brief/`))(m.t) // which the cluster has deleted
}
