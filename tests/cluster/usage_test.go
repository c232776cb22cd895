package cluster

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"dfs/internal/cli/history"
)

// dfsAs runs a copy of the binary that every user can reach, and returns its stdout and stderr.
func dfsAs(program string, uid uint32, args ...string) (stdout, stderr string, err error) {
	cmd := exec.Command(program, args...)
	cmd.Dir, cmd.SysProcAttr = "/", &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: uid, Gid: uid}}
	var messages strings.Builder
	cmd.Stderr = &messages
	out, err := cmd.Output()
	return string(out), messages.String(), err
}

// The commands about space work for root and for users, on nodes and clients, with several groups.
func TestSpaceCommands(t *testing.T) {
	t.Parallel()
	const ann, bob, mib = 1001, 1002, 1 << 20
	c := start(t, "--nodes", "5")
	program := filepath.Join(filepath.Dir(c.dir), "dfs")
	run(t, c.path(1), "sh", "-ec", `cp "$1" "$2"; chmod 755 "$2" .. ../.. ../../..; chmod 777 .
		put() { head -c "$2"M /dev/urandom > "$1"; }
		mkdir -p home/ann/gone home/bob; put home/ann/db 2; put home/ann/gone/f 4; put home/bob/f 8
		chown -R 1001 home/ann; chown -R 1002 home/bob; chmod 700 home/bob; put home/ann/foreign 1`, "sh", binary, program)
	whole, _ := c.mountLimited()
	home, _ := c.mountLimited("--path", "/home")
	viewer, _ := c.mountLimited("--path", "/home", "--read-only")
	ask := func(uid uint32, into any, args ...string) {
		t.Helper()
		out, messages, err := dfsAs(program, uid, append(args, "--json")...)
		if err != nil || json.Unmarshal([]byte(out), into) != nil {
			t.Fatalf("dfs %v as %d: %v\n%s%s", args, uid, err, out, messages)
		}
	}
	refused := func(uid uint32, why string, args ...string) {
		t.Helper()
		if _, messages, err := dfsAs(program, uid, args...); err == nil || !strings.Contains(messages, why) {
			t.Errorf("dfs %v as %d: %v, %q; want %q", args, uid, err, messages, why)
		}
	}
	du := func(uid uint32, dir string) (lines []string) {
		t.Helper()
		var all []history.Space
		ask(uid, &all, "du", "--sort", "history", dir)
		for _, s := range all {
			lines = append(lines, fmt.Sprint(s.Live/mib, s.History/mib, s.Snapshots/mib, " .", s.Path[len(dir):]))
		}
		return lines
	}
	awaitDu := func(uid uint32, dir string, want ...string) {
		t.Helper()
		waitFor(t, fmt.Sprintf("%q in %s", want, dir), func() bool { return slices.Equal(du(uid, dir), want) })
	}
	var ignored any

	ask(bob, &ignored, "snapshot", "create", "early", whole)
	time.Sleep(time.Millisecond)
	then := time.Now().Format("@t=" + time.RFC3339Nano)
	run(t, c.path(2, "home/ann"), "sh", "-ec", `rm -r gone; head -c 2M /dev/zero > db; head -c 1M /dev/zero > foreign`)
	for _, dir := range []string{c.path(5, "home"), whole + "/home", viewer} {
		awaitDu(0, dir, "11 7 7 .", "3 7 7 ./ann", "0 4 4 ./ann/gone", "8 0 0 ./bob")
		awaitDu(ann, dir, "3 7 7 .", "3 7 7 ./ann", "0 4 4 ./ann/gone")
	}
	refused(ann, "permission denied", "du", home+"/bob")

	var snapshots []history.Snapshot
	ask(ann, &snapshots, "snapshot", "list", "--sizes", viewer)
	if s := snapshots[0]; s.Name != "early" || s.UID != bob || s.Exclusive/mib != 7 || s.Frees != 0 {
		t.Errorf("snapshot %+v", s)
	}
	refused(ann, "only their own", "snapshot", "delete", "-y", "early", c.path(3))
	refused(ann, "permission denied", "snapshot", "create", "late", home)
	ask(bob, &ignored, "snapshot", "delete", "-y", "early", c.path(3))

	var preview history.KeepPreview
	ask(ann, &preview, "retention", "set", home+"/ann", "--keep", "none", "--dry-run")
	if preview.Files != 2 || preview.Frees/mib != 6 || preview.Spared != 1 {
		t.Errorf("preview %+v", preview)
	}
	refused(bob, "only root or the owner", "retention", "set", "-y", home+"/ann", "--keep", "none")
	refused(ann, "read-only", "retention", "set", "-y", viewer+"/ann", "--keep", "none")
	ask(ann, &ignored, "retention", "set", "-y", home+"/ann", "--keep", "none")
	waitFor(t, "the rule to discard history", func() bool { return du(ann, viewer)[0] == "3 1 0 ." })
	for _, dir := range []string{c.path(1, "home"), c.path(4, "home"), viewer} {
		_, err := os.ReadFile(filepath.Join(dir, then, "ann/db"))
		if !errors.Is(err, syscall.ESTALE) && !errors.Is(err, syscall.ENOENT) {
			t.Errorf("reading a discarded version in %s: %v", dir, err)
		}
		if data, err := os.ReadFile(filepath.Join(dir, then, "ann/foreign")); err != nil || len(data) != mib {
			t.Errorf("reading another user's file in %s: %v", dir, err)
		}
	}
	var shown struct {
		History struct{ Directories []struct{ Path string } }
	}
	if ask(bob, &shown, "retention", viewer); fmt.Sprint(shown.History.Directories) != "[{"+viewer+"/ann}]" {
		t.Errorf("rules %+v", shown)
	}
	ask(ann, &ignored, "retention", "unset", "-y", c.path(2, "home/ann"))

	ask(0, &ignored, "quota", "set", whole+"/home/ann", "--size", "1GiB")
	ask(0, &ignored, "quota", "set", c.path(4, "home/bob"), "--files", "9")
	var quotas []history.Quota
	if ask(ann, &quotas, "quota", viewer); len(quotas) != 1 || quotas[0].Path != viewer+"/ann" || quotas[0].Bytes != 3*mib {
		t.Errorf("quotas %+v", quotas)
	}
	refused(ann, "only root", "quota", "remove", whole+"/home/ann")
	refused(0, "subdirectory", "quota", "remove", home+"/ann")
}
