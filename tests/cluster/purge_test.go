package cluster

import (
	"crypto/rand"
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

	"dfs/tests/residue"
)

type purgeOutput struct {
	Files  int
	Shared []struct {
		Path, Relation string
		Keeps          bool `json:"keeps_data"`
	}
	Record struct{ Erased, Pending []int }
	Backup *struct{ Target string }
}

func (c *cluster) purge(args ...string) (out purgeOutput) {
	c.t.Helper()
	if err := json.Unmarshal([]byte(c.dfs(append([]string{"purge", "--json"}, args...)...)), &out); err != nil {
		c.t.Fatal(err)
	}
	return out
}

// nodesWith returns how many nodes have text in their data directories.
func (c *cluster) nodesWith(text string) (count int) {
	for n := 1; n <= 3; n++ {
		count += min(1, len(residue.Find(c.t, filepath.Join(c.dir, fmt.Sprint("node", n), "data"), text)))
	}
	return count
}

func (c *cluster) poll(what string, done func() bool) {
	c.t.Helper()
	for deadline := time.Now().Add(time.Minute); !done(); time.Sleep(100 * time.Millisecond) {
		if time.Now().After(deadline) {
			c.t.Fatalf("timed out waiting until %s", what)
		}
	}
}

// T14, PG1, PG2, MT5.
func TestPurge(t *testing.T) {
	c := start(t, "--clients", "1")
	client := filepath.Join(c.dir, "client1")
	first, second, linked, shredded := rand.Text(), rand.Text(), rand.Text(), rand.Text()
	run(t, c.path(1), "sh", "-ec", `mkdir old; for i in $(seq 200); do echo $0; done >old/key; mv old dir
		mkdir @snapshots/first; echo $1 >dir/.new; mv dir/.new dir/key; mkdir @snapshots/second
		echo $1 | tee dir/key~ >dir/.key.swp; rm dir/.key.swp
		echo $2 >shared; ln shared link; cp shared copy; echo kept >dir/other; sync dir/other`, first, second, linked)

	t.Run("refusals", func(t *testing.T) {
		for _, dir := range []string{filepath.Dir(filepath.Dir(c.dir)), filepath.Dir(c.dir)} {
			if err := os.Chmod(dir, 0o755); err != nil {
				t.Fatal(err)
			}
		}
		program := filepath.Join(filepath.Dir(c.dir), "dfs") // where any user can run it
		run(t, "/", "cp", binary, program)
		for want, args := range map[string][]string{
			"nothing was changed": {c.path(1, "dir")},
			"no regular file":     {"--yes", c.path(1, "missing")},
			"not one moment":      {"--yes", c.path(1, "@t=first", "dir")},
			"not in a dfs":        {"--yes", "/etc"},
			"only root":           {"--yes", c.path(1, "dir")},
		} {
			cmd := exec.Command(program, append([]string{"purge"}, args...)...)
			if want == "only root" {
				cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: 1234, Gid: 1234}}
			}
			if out, err := cmd.CombinedOutput(); err == nil || !strings.Contains(string(out), want) {
				t.Errorf("dfs purge %v: %v: %s; want %q", args, err, out, want)
			}
		}
	})

	var open []*os.File // with cached pages
	for _, path := range []string{c.path(2, "@t=first/dir/key"), c.path(3, "dir/key"), client + "/@t=second/dir/key"} {
		f, err := os.Open(path)
		if err == nil {
			defer f.Close()
			_, err = f.ReadAt(make([]byte, 8), 0)
		}
		open = append(open, f)
		if err != nil {
			t.Fatal(err)
		}
	}
	if out := c.purge("--dry-run", c.path(2, "shared")); fmt.Sprint(out.Shared) !=
		fmt.Sprintf("[{%s copy true} {%s hard link true}]", c.path(2, "copy"), c.path(2, "link")) {
		t.Errorf("paths that share the data: %v", out.Shared)
	}
	c.purge("--yes", "--wait", "0s", c.path(2, "shared"))
	if c.read(3, "link") != linked+"\n" || c.read(3, "copy") != linked+"\n" {
		t.Error("PG2: a purge changed a file outside its path")
	}
	c.purge("--yes", "--wait", "0s", c.path(2, "link"))
	if out := c.purge("--yes", c.path(2, "copy")); c.nodesWith(linked) != 0 || len(out.Record.Erased) != 3 {
		t.Errorf("data remains after all of its paths were purged: %+v", out)
	}

	if c.nodesWith(first) != 3 || c.nodesWith(second) != 3 { // their segment is compacted by now
		t.Fatal("data that is not purged was not found")
	}
	out := c.purge("--yes", "--siblings", filepath.Join(client, "dir", "key"))
	done := slices.Equal(out.Record.Erased, []int{1, 2, 3})
	if out.Files != 2 || !done || c.nodesWith(first)+c.nodesWith(second) > 0 {
		t.Errorf("MT5: data remains after %+v", out)
	}
	if out.Backup != nil {
		t.Errorf("the client has not learned that there is no backup: %+v", out.Backup)
	}
	for _, mount := range []string{c.path(1), c.path(2), client} {
		for _, version := range []string{"@t=first/dir/key", "@snapshots/second/dir/key"} {
			if b, err := os.ReadFile(filepath.Join(mount, version)); !errors.Is(err, syscall.ESTALE) {
				t.Errorf("T14: %s/%s: read %q, %v", mount, version, b, err)
			}
		}
	}
	for _, f := range open {
		c.poll(f.Name()+" is unreadable", func() bool {
			n, err := f.ReadAt(make([]byte, 8), 0)
			return n == 0 && errors.As(err, new(syscall.Errno))
		})
	}
	if out, err := runDFS("restore", "--at", "second", c.path(1, "dir", "key")); !strings.Contains(out, "purge") {
		t.Errorf("restoring a purged file: %v: %s", err, out)
	}
	c.dfs("restore", "--at", "second", c.path(1, "dir"), "--to", c.path(1, "restored"))
	if entries, err := os.ReadDir(c.path(1, "restored")); err != nil || len(entries) > 0 {
		t.Errorf("a restored directory with only a purged file has %v, %v", entries, err)
	}
	if log := c.dfs("log", "-p", c.path(2, "dir", "key")); !strings.Contains(log, "(purged)") {
		t.Errorf("dfs log does not mark the purged versions:\n%s", log)
	}
	list := c.dfs("purge", "--list", c.path(3))
	if strings.Count(list, "\n") != 7 || !strings.Contains(list, "client 1  2      "+c.path(3, "dir/key")) {
		t.Errorf("audit records:\n%s", list)
	}

	// Expired data goes too, even a few bytes of a block that is still in use.
	c.write(1, "config", "user=ann password="+shredded+" host=db")
	run(t, c.path(1), "sh", "-ec", `printf %26s | dd of=config bs=26 seek=18 oflag=seek_bytes conv=notrunc,fsync`)
	written := time.Now()
	c.poll("the write is older than the next policy", func() bool { return time.Since(written) > time.Second })
	c.dfs("retention", "set", "-y", "--all", "1s", "--hourly", "0s", "--daily", "0s", "--data", c.dir+"/node1/data")
	c.poll("expired data is erased", func() bool { return c.nodesWith(shredded) == 0 })
	got := c.read(2, "config") + c.read(2, "dir/other")
	if got != fmt.Sprintf("user=ann password=%26s host=dbkept\n", "") {
		t.Errorf("the data that remains is %q", got)
	}
}

// The purge of a sibling names what shares its data, and spares a directory that has taken its name.
func TestPurgeOfSiblings(t *testing.T) {
	c := start(t)
	run(t, c.path(1), "sh", "-ec", "echo secret | tee key >key.bak; mv key.bak saved; "+
		"mkdir key.bak; echo old >key.bak/f; mkdir @snapshots/s; echo new >key.bak/f")
	out := c.dfs("purge", "--yes", "--wait", "0s", "--siblings", c.path(1, "key"))
	if !strings.Contains(out, "dfs purge "+c.path(1, "saved")) {
		t.Errorf("the renamed backup is not mentioned:\n%s", out)
	}
	if c.read(2, "key.bak/f") != "new\n" || c.read(2, "@snapshots/s/key.bak/f") != "old\n" {
		t.Error("the directory has changed")
	}
}

// PG1: a directory without history forgets the former name of a removed file that is still open. A purge of that name
// spares the file, and says that it may be incomplete.
func TestPurgeOfForgottenName(t *testing.T) {
	c := start(t)
	run(t, c.path(1), "mkdir", "-p", "d/in", "d/out")
	c.dfs("retention", "set", c.path(1, "d"), "--keep", "none", "--yes")
	c.write(1, "d/in/key", "secret")
	f, err := os.Open(c.path(2, "d/in/key"))
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	run(t, c.path(1), "sh", "-ec", "mv d/in/key d/out; rm d/out/key")
	c.poll("history has forgotten the name", func() bool {
		out, _ := runDFS("purge", "--dry-run", c.path(1, "d/in/key"))
		return strings.Contains(out, "no regular file")
	})
	c.write(1, "d/in/key", "")
	c.write(1, "d/in/key.bak", "")
	out, err := runDFS("purge", "--yes", "--siblings", "--wait", "0s", c.path(1, "d/in/key"))
	for _, want := range []string{
		"is purged, apart from 1 file", "may be incomplete: it has spared 1 removed file",
		"1 file that may have been at " + c.path(1, "d/in/key.bak"),
	} {
		if err == nil || !strings.Contains(out, want) {
			t.Errorf("got %v, want %q:\n%s", err, want, out)
		}
	}
	if _, err := f.Read(make([]byte, 1)); err != nil {
		t.Errorf("the file may never have been at the path, but: %v", err)
	}
	if list := c.dfs("purge", "--list", c.path(2)); !strings.Contains(list, "may be incomplete: 1 file spared") {
		t.Errorf("the audit records are:\n%s", list)
	}
	if err := f.Close(); err != nil {
		t.Fatal(err)
	}
	c.dfs("purge", "--yes", "--wait", "0s", c.path(1, "d/in/key"))
}
