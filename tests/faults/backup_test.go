package faults

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"filippo.io/age"

	"dfs/internal/api/control"
	"dfs/internal/api/health"
	"dfs/internal/backup/archive"
	"dfs/internal/cli/devcluster"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/tests/residue"
	"dfs/tests/storetest"
	"dfs/tests/testenv"
)

var (
	backupCount = flag.Int("backups", 1, "number of clusters that TestBackupToS3 destroys and restores")
	momentCount = flag.Int("moments", 1000, "number of moments that TestBackupToS3 compares")
)

// A backupKey is a public key of age, and the file with its private key.
type backupKey struct{ recipient, file string }

func newBackupKey(t testing.TB) backupKey {
	t.Helper()
	identity := must(age.GenerateX25519Identity())(t)
	key := backupKey{identity.Recipient().String(), filepath.Join(t.TempDir(), "key.txt")}
	if err := os.WriteFile(key.file, fmt.Appendln(nil, identity), 0o600); err != nil {
		t.Fatal(err)
	}
	return key
}

// command runs dfs at node n. It expects an exit code, and returns the standard output followed by the standard
// error.
func (c *cluster) command(n, code int, args ...string) string {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), 2*waitTimeout)
	defer cancel()
	var stdout, stderr strings.Builder
	cmd := exec.CommandContext(ctx, binary, append(args, "--data", c.Nodes[n-1].Config.Data)...)
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	if err := cmd.Run(); cmd.ProcessState.ExitCode() != code {
		c.t.Fatalf("dfs %q: %v, want exit code %d\n%s%s", args, err, code, &stdout, &stderr)
	}
	return stdout.String() + stderr.String()
}

// inMount runs a script in mount n. It can use the command dfs.
func (c *cluster) inMount(n int, script string, args ...string) string {
	c.t.Helper()
	return c.shell(fmt.Sprintf(`dfs() { %q "$@"; }; cd "$0"; `, binary)+script, append([]string{c.path(n)}, args...)...)
}

// decode returns the JSON value at the start of text.
func decode[T any](t testing.TB, text string) (v T) {
	t.Helper()
	if err := json.NewDecoder(strings.NewReader(text)).Decode(&v); err != nil {
		t.Fatalf("%v: %s", err, text)
	}
	return v
}

func (c *cluster) backup() *control.Backup {
	c.t.Helper()
	return ask(c, control.AwaitBackup, control.BackupSync{})
}

// awaitBackup waits until the backup has caught up with the present by itself.
func (c *cluster) awaitBackup() {
	c.t.Helper()
	now := hlc.FromTime(time.Now())
	waitFor(c.t, "the backup to catch up", func() bool { return c.backup().Latest > now })
}

// restore restores a backup that must be intact.
func (c *cluster) restore(target string, key backupKey, flags ...string) archive.Result {
	c.t.Helper()
	args := append([]string{"backup", "restore", target, "--identity", key.file, "--json"}, flags...)
	return decode[archive.Result](c.t, c.command(1, 0, args...))
}

// awaitHealth waits until node 1 reports a problem of a kind or, if that is empty, none at all.
func (c *cluster) awaitHealth(kind control.Kind) {
	c.t.Helper()
	waitFor(c.t, fmt.Sprintf("the problems to be %q", kind), func() bool {
		time.Sleep(50 * time.Millisecond) // a status involves every group
		st, err := control.GetStatus(c.t.Context(), c.Nodes[0].Config.Data)
		return err == nil && (st.Health.Has(kind) || kind == "" && len(st.Health.Problems) == 0)
	})
}

// destroy kills all nodes and clients, and deletes their data.
func (c *cluster) destroy() {
	c.t.Helper()
	all := upTo(len(c.All()))
	c.kill(all...)
	c.stop(all...) // removes the stale mounts
	for _, n := range c.All() {
		if err := os.RemoveAll(n.Config.Data); err != nil {
			c.t.Fatal(err)
		}
	}
}

// checkStored scrubs all nodes, stops them, and checks their data directories.
func (c *cluster) checkStored() {
	c.t.Helper()
	for n := range c.Nodes {
		if out := c.command(n+1, 0, "scrub", "--fast"); !foundNothing(out) {
			c.t.Errorf("the scrub of node %d says: %s", n+1, out)
		}
	}
	c.stop(upTo(len(c.All()))...)
	for n := range c.Nodes {
		c.command(n+1, 0, "check")
	}
}

// FT10, with MinIO. A backup is late only after a minute, so the node that has lost its access to the server waits
// beside the other clusters.
func TestBackupToS3(t *testing.T) {
	if os.Geteuid() != 0 {
		testenv.Unavailable(t, "only root can write as several users")
	}
	server, bucket := storetest.New(t, storetest.MinIO, storetest.BucketOptions{})
	key, rng := newBackupKey(t), testenv.Rand(t)
	finish := loseAccess(t, bucket.Target+"/refused", key)
	for i := range *backupCount {
		t.Run("Histories", func(t *testing.T) { testHistories(t, server, fmt.Sprint(bucket.Target, "/", i), key, rng) })
	}
	finish()
}

// loseAccess starts a node whose credentials the server refuses, at first and again once it has a backup. The
// function that it returns waits until that is late, and repairs it.
func loseAccess(t *testing.T, target string, key backupKey) (finish func()) {
	const wrongSecret = "a-secret-that-is-wrong"
	c := startWithClients(t, 1, 0)
	restartWith := func(secret string) {
		c.stop(1)
		t.Setenv("AWS_SECRET_ACCESS_KEY", secret)
		c.restart(1)
		t.Setenv("AWS_SECRET_ACCESS_KEY", storetest.Secret)
	}
	expect := func(code int, want string, args ...string) {
		t.Helper()
		out := c.command(1, code, args...)
		leaks := strings.Contains(out, wrongSecret) || strings.Contains(out, storetest.KeyID)
		if !strings.Contains(out, want) || leaks {
			t.Errorf("dfs %q must print %q, and no credentials:\n%s", args, want, out)
		}
	}
	init := []string{"backup", "init", target, "--recipient", key.recipient, "--interval", "1s"}
	restartWith(wrongSecret)
	expect(1, target, init...)
	expect(1, "the cluster has no backup", "backup", "status")

	restartWith(storetest.Secret)
	expect(0, "started", init...)
	expect(0, "has every moment", "backup", "sync")
	restartWith(wrongSecret)
	c.inMount(1, `echo written >meanwhile`)
	expect(1, target, "backup", "sync")

	return func() {
		time.Sleep(c.backup().LateAfter() - c.backup().Age)
		c.awaitHealth(health.BackupLate)
		expect(7, "the backup is", "status")
		expect(7, string(health.BackupBlocked), "status", "--json")
		expect(0, "which is late", "backup", "status")
		expect(0, "failing_since", "backup", "status", "--json")

		restartWith(storetest.Secret)
		expect(0, "has every moment", "backup", "sync")
		c.awaitHealth("")
		got := shell(t, `"$0" backup get "$1" /meanwhile --identity "$2" --to "$3" >/dev/null; cat "$3/meanwhile"`,
			binary, target, key.file, t.TempDir())
		if got != "written\n" {
			t.Errorf("FT10: the file from the outage has %q", got)
		}
		c.stop(1)
		for _, credential := range []string{wrongSecret, storetest.Secret, storetest.KeyID} {
			if files := residue.Find(t, c.Nodes[0].Dir, credential); len(files) > 0 {
				t.Errorf("%q is in %v", credential, files)
			}
		}
	}
}

const sharedBytes = 1 << 20 // of a file that has many copies

// testHistories writes a random history on five nodes and a client, destroys them during an upload, and compares
// what a mount and three new nodes get from the backup.
func testHistories(t *testing.T, server *storetest.Server, target string, key backupKey, rng *rand.Rand) {
	old := newSecure(t, noSettings)
	w := &scribblers{c: old.cluster, rng: rng}
	old.writeHistory(w, server, target, key)
	old.awaitBackup()

	rng.Shuffle(len(w.moments), func(i, j int) { w.moments[i], w.moments[j] = w.moments[j], w.moments[i] })
	views := []string{"tree", "tree/@t=joined", "tree/@t=outage", "tree/quota/@snapshots/own"}
	for _, moment := range slices.Sorted(slices.Values(w.moments[:*momentCount])) {
		views = append(views, "tree/@t="+moment)
	}
	want, wantMetadata := old.describeAll(readOnce, views), old.describeMetadata()
	if states := len(slices.Compact(slices.Sorted(maps.Values(want)))); states < *momentCount/4 {
		t.Fatalf("the moments have only %d different states", states)
	}
	old.destroyDuringUpload(w)

	t.Run("Mount", func(t *testing.T) {
		m := mountBackup(t, target, key)
		m.checkOutages(server)
		m.expectHistory(views[:50], want, wantMetadata[logOfTree])
	})

	c := start(t, devcluster.Options{})
	t.Logf("restored %+v", c.restore(target, key))
	c.expectViews(views, want)
	for script, got := range c.describeMetadata() {
		if got != wantMetadata[script] {
			t.Errorf("FT10: %s prints %s", script, firstDifference(got, wantMetadata[script]))
		}
	}
	type usage struct {
		Live int64 `json:"live_bytes"`
	}
	if got := decode[[]usage](t, c.inMount(1, `dfs du -s --json copies`)); got[0].Live != sharedBytes {
		t.Errorf("FT10: the copies of %d bytes take %d", sharedBytes, got[0].Live)
	}
	c.inMount(2, `for copy in copies/*; do cmp copies/first $copy; done; test ! -e upload`)

	// The cluster goes on from there, and that leaves its past alone.
	w = &scribblers{c: c, rng: rng}
	w.during(func() {})
	a, b := c.describe(1, readAlways, "tree")[0], c.describe(3, readAlways, "tree")[0]
	if a != b || a == want["tree"] {
		t.Errorf("FT1: after further changes, node 1 has\n%s\nand node 3 has\n%s", a, b)
	}
	c.expectViews(views[1:50], want)
	c.command(1, 0, "backup", "verify", target, "--identity", key.file)
	c.checkStored()
}

// writeHistory starts a backup of three nodes, and changes files while the cluster grows to five, nodes are killed,
// and the server hangs and dies.
func (c *secure) writeHistory(w *scribblers, server *storetest.Server, target string, key backupKey) {
	check := func(err error) {
		c.t.Helper()
		if err != nil {
			c.t.Fatal(err)
		}
	}
	check(c.AddClients(1))
	c.restart(len(c.All()))
	c.inMount(1, `mkdir -m 777 tree tree/a tree/quota
		dfs quota set tree/quota --size 100MiB --files 100
		dfs retention set tree/quota --keep 2h --yes
		dfs retention set --all 48h --yes`)
	w.during(func() { c.command(2, 0, "backup", "init", target, "--recipient", key.recipient, "--interval", "300ms") })
	w.during(func() {
		c.grow()
		c.grow()
		c.awaitLayout("all nodes to hold data", 3, func(holders []ids.NodeID) bool { return len(holders) == 5 })
		c.inMount(2, `dfs snapshot create joined .; dfs snapshot create own tree/quota; dfs snapshot create brief tree`)
	})
	w.during(func() {
		c.kill(1) // which leads the root group, and so schedules the rounds
		w.await()
		c.restart(1)
		c.awaitBackup()
	})
	w.during(func() {
		check(server.Freeze())
		w.await()
		c.inMount(2, `dfs snapshot create outage .; dfs snapshot delete --yes brief tree`)
		victim := 2 + w.rng.IntN(4)
		c.kill(victim)
		check(server.Thaw())
		w.await()
		server.Stop()
		c.restart(victim)
		waitFor(c.t, "the backup to fail", func() bool { return c.backup().Error != "" })
		w.await()
		check(server.Restart(c.t.Context()))
	})
	for len(w.moments) < *momentCount {
		w.during(func() {})
	}
	c.awaitLayout("all replicas to run", 3, func([]ids.NodeID) bool { return true })
	c.inMount(3, `mkdir copies; head -c "$1" /dev/urandom >copies/first; sync copies/first
		for i in $(seq 16); do cp copies/first copies/$i; done; sync copies/*`, fmt.Sprint(sharedBytes))
}

// destroyDuringUpload makes further changes, and destroys the cluster when the backup has only some of them.
func (c *cluster) destroyDuringUpload(w *scribblers) {
	c.command(1, 0, "backup", "set", "--interval", "1h", "--limit", "128KiB")
	c.command(1, 0, "backup", "sync")
	// No round is under way now, and the next needs two minutes for this file.
	c.inMount(1, `head -c 16M /dev/urandom >upload; sync upload`)
	w.during(func() {})
	ask(c, control.SyncBackup, false)
	waitFor(c.t, "a part of the round to be stored", func() bool { return c.backup().Pending > 0 })
	c.destroy()
}

const logOfTree = `dfs log --json tree`

// describeMetadata returns the output of commands that show authors, snapshots, quotas and retention, by command.
func (c *cluster) describeMetadata() map[string]string {
	// A quota counts a removed file until its contents are deleted. After a crash, that takes a periodic round.
	waitFor(c.t, "the removed files to be deleted", func() bool {
		const sizes = `find tree/quota -type f -printf '%i %s\n' | sort -u | awk '{ sum += $2 } END { print sum + 0 }'`
		return c.quotaBytes("tree/quota") <= decode[int64](c.t, c.inMount(1, sizes))
	})
	all := map[string]string{}
	for _, query := range []struct{ script, has string }{
		{logOfTree, `"uid": 1001`},
		{`dfs snapshot list --recursive --json .`, `"own"`},
		{`dfs quota --json . | grep -e path -e limit -e '"files"' -e '"bytes"'`, `"files_limit": 100`},
		{`dfs retention --json . | sed -n '/"policy"/,/}/p; /"directories"/,/]/p'`, `"keep"`},
	} {
		all[query.script] = strings.ReplaceAll(c.inMount(1, query.script), c.path(1), "")
		if !strings.Contains(all[query.script], query.has) {
			c.t.Errorf("%s does not print %s", query.script, query.has)
		}
	}
	return all
}

// expectViews compares directories with their descriptions from another cluster.
func (c *cluster) expectViews(views []string, want map[string]string) {
	c.t.Helper()
	got := c.describeAll(readAlways, views)
	wrong := slices.DeleteFunc(slices.Clone(views), func(view string) bool { return got[view] == want[view] })
	if len(wrong) > 0 {
		c.t.Fatalf("FT10: %d of %d moments differ; %s has\n%s\nwant\n%s", len(wrong), len(views), wrong[0],
			got[wrong[0]], want[wrong[0]])
	}
}

// firstDifference shows the lines around the first that differs between two texts.
func firstDifference(got, want string) string {
	a, b, i := strings.Split(got, "\n"), strings.Split(want, "\n"), 0
	for i < len(a) && i < len(b) && a[i] == b[i] {
		i++
	}
	around := func(lines []string) string { return strings.Join(lines[max(0, i-10):min(len(lines), i+10)], "\n") }
	return fmt.Sprintf("around line %d:\n%s\nwant:\n%s", i+1, around(a), around(b))
}
