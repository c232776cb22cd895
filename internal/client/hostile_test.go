package client

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/api/clientlink"
	"dfs/internal/client/dial"
	"dfs/internal/host/config"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/internal/linux/clock"
	"dfs/namespace"
	"dfs/shards/router"
	"dfs/tests/program"
	"dfs/tests/testenv"
)

// A read-only client that returns leases without end is never refused, and yet takes only a part of a small disk.
// The three nodes are real, and so is the client, apart from what it submits.
func TestHostileClientCannotFillDisk(t *testing.T) {
	const mib = 1 << 20
	const sent, allowed = 128 * mib, 80 * mib
	if os.Geteuid() != 0 {
		testenv.Unavailable(t, "only root can mount a small disk")
	}
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	run := func(name string, args ...string) string {
		t.Helper()
		cmd := exec.Command(name, args...)
		cmd.Stderr = t.Output()
		out, err := cmd.Output()
		check(err)
		return strings.TrimSpace(string(out))
	}
	dfs, err := program.Path(t.TempDir())
	check(err)
	dir := filepath.Join(t.TempDir(), "cluster")
	data := filepath.Join(dir, "node3", "data")
	t.Cleanup(func() {
		run(dfs, "dev", "stop", dir)
		_ = unix.Unmount(data, unix.MNT_DETACH) // the test may have failed before the mount
	})
	run(dfs, "dev", "start", dir)
	run(dfs, "dev", "stop", dir)
	run("sh", "-c", `mv "$0" "$0.old" && mkdir "$0" && mount -t tmpfs -o size=420m test "$0" && cp -a "$0.old/." "$0"`, data)
	run(dfs, "dev", "start", dir)
	file := filepath.Join(dir, "mnt1", "file")
	check(os.WriteFile(file, []byte("before"), 0o644))

	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	r := connectWithToken(ctx, t, run(dfs, "token", "create", "--client", "--read-only", "--data", data))
	claims := slices.Repeat([]namespace.Claim{{Dir: 1 << 60, Parts: namespace.AllParts, For: 1 << 60}}, namespace.MaxClaims)
	holder := namespace.Holder{Node: r.first.Client, Incarnation: r.first.Incarnation}
	op := namespace.Return{Holder: holder, Leases: claims, Intents: claims}.Encode()
	used := func() int {
		var st unix.Statfs_t
		check(unix.Statfs(data, &st))
		return int(st.Blocks-st.Bfree) * int(st.Bsize)
	}
	before, most := used(), 0
	for i := range sent / len(op) {
		call, err := r.router.Foreground().Submit(ctx, ids.Namespace, op, nil, router.SubmitOptions{})
		check(err)
		if i%32 == 0 {
			result, err := call.Wait(ctx)
			if check(err); result.Kind != errs.OK {
				t.Fatalf("operation %d: %v", i, result.Kind)
			}
			most = max(most, used()-before)
		}
	}
	t.Logf("%d MiB of operations took at most %d MiB", sent/mib, most/mib)
	if most > allowed {
		t.Errorf("that is more than %d MiB", allowed/mib)
	}
	check(os.WriteFile(file, []byte("after"), 0o644))
	if text := run("cat", filepath.Join(dir, "mnt3", "file")); text != "after" {
		t.Errorf("the file has %q", text)
	}
}

// connectWithToken enrolls a client and starts an incarnation, without a mount.
func connectWithToken(ctx context.Context, t *testing.T, token string) *remote {
	t.Helper()
	data, err := dial.Enroll(ctx, dial.Enrolment{Token: token, Data: filepath.Join(t.TempDir(), "data")})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { data.Close() })
	d, err := data.Dialer("hostile", clock.New(clock.Machine(time.Now), clock.State{}))
	if err != nil {
		t.Fatal(err)
	}
	d.Hello.Directory = data.Instance()
	d.Hello.Nonce = "first"
	g, err := d.DialAny(ctx, nil, data.State.Addresses, clientlink.Mount, func(error) {})
	if err != nil {
		t.Fatal(err)
	}
	r := newRemote(newSession(d, g, discard), new(config.Config{}.WithDefaults()), nil)
	t.Cleanup(r.close)
	if err := r.awaitRoutes(ctx); err != nil {
		t.Fatal(err)
	}
	return r
}
