package cluster

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"dfs/internal/api/control"
	"dfs/internal/leaf/ids"
)

func (c *cluster) status(n int) (st control.Status) {
	c.t.Helper()
	out, _ := runDFS("status", "--json", "--data", c.data(n)) // the exit code is the verdict
	if err := json.Unmarshal([]byte(out), &st); err != nil || st.PID == 0 {
		c.t.Fatalf("%v: %s", err, out)
	}
	return st
}

// When a cluster splits into groups, dfs watch, quotas, snapshots, budgets and retention keep
// working from every node, and the space of moved and of discarded data comes back.
func TestMaintenanceAcrossGroups(t *testing.T) {
	const nodes, mib = 5, 1 << 20
	c := start(t, "--nodes", fmt.Sprint(nodes), "--replicas", fmt.Sprint(nodes), "--shards", "8")
	version := func(i int) string { return strings.Repeat(fmt.Sprint(i%10), 2*mib) }
	run(t, c.path(1), "mkdir", "top")
	c.write(1, "top/begun", "")
	events, stop := c.watch("--after", "1.1", c.path(5, "top"))
	want := []string{"begun"}
	create := func(n int, name, text string) {
		c.write(n, "top/"+name, text)
		want = append(want, name)
	}
	for n := 1; n <= nodes; n++ {
		create(n, fmt.Sprint("old", n), version(0))
	}
	run(t, c.path(2), "mkdir", "@snapshots/s")

	before := c.status(1).Groups[1].LogBytes
	c.dfs("replicas", "3", "--yes", "--data", c.data(1))
	waitFor(t, "the split", func() bool {
		create(1+len(want)%nodes, fmt.Sprint("new", len(want)), "x")
		st := c.status(1)
		return st.Rebalancing == nil && len(st.Groups) > 2 && st.Groups[1].Shards < 8
	})
	small := len(want) - 1 - nodes
	waitFor(t, "the space of the moved shards", func() bool {
		member := int(c.status(1).Groups[1].Members[0])
		return c.status(member).Groups[1].LogBytes < before-2*mib
	})

	// Each file is reported once by the namespace's group and once by its shard's.
	c.write(3, "top/end", "")
	live := c.until(events, c.path(5, "top/end"))
	stop()
	paths := func(all []event, what string) (names []string) {
		for _, e := range all {
			if _, name, _ := strings.Cut(e.Path, "/top/"); e.What == what && name != "end" {
				names = append(names, name)
			}
		}
		return names
	}
	if created, modified := paths(live, "create"), paths(live, "modify"); !slices.Equal(created, want) ||
		!slices.Equal(modified, want[1:]) {
		t.Errorf("dfs watch reports %q as created and %q as modified, want %q", created, modified, want)
	}
	for _, i := range []int{1, len(live) - 2} { // a version of the first group, and a time
		events, _ = c.watch("--once", "--after", live[i].Version, c.path(4, "top"))
		again := c.until(events, c.path(4, "top/end"))
		if got, want := paths(again, "modify"), paths(live[i+1:], "modify"); !slices.Equal(got, want) {
			t.Errorf("after %s: %q modified, want %q", live[i].Version, got, want)
		}
	}

	c.dfs("quota", "set", "-y", c.path(5, "top"), "--size", "1GiB", "--history", "32MiB")
	usage := regexp.MustCompile(fmt.Sprintf(`10\.0 MiB +1\.0 GiB +%d `, nodes+small+3))
	for n := 1; n <= nodes; n++ {
		waitFor(t, "the quota's usage", func() bool { return usage.MatchString(c.dfs("quota", c.path(n))) })
	}

	st := c.status(1)
	heavy := "top/" + want[slices.IndexFunc(want, func(name string) bool {
		var file unix.Stat_t
		return unix.Stat(c.path(1, "top", name), &file) == nil && file.Size == 2*mib &&
			st.Subgroups[ids.ShardOf(ids.Ino(file.Ino), 8)].Group != st.Subgroups[ids.Namespace].Group
	})]
	for i := range 19 { // more than a segment of the log
		c.write(1+i%nodes, heavy, version(i))
	}
	for n := 1; n <= nodes; n++ {
		waitFor(t, "thinning", func() bool { p := c.heaviest(n); return p.Thinned > 0 && p.Bytes <= 32*mib })
	}
	if p := c.heaviest(4); p.Path != c.path(4, "top") || p.Snapshots < 2*mib || p.Snapshots > 3*mib {
		t.Errorf("heaviest producer: %+v", p)
	}

	// The group of that file does not have the namespace's retention records.
	c.retention(5, "set", "-y", "--all", "1s", "--hourly", "0s", "--daily", "0s")
	reclaimed := regexp.MustCompile(`gave back disk space" node=\d group=`)
	waitFor(t, "the space of expired history", func() bool {
		replicas := 0
		for n := 1; n <= nodes; n++ {
			if log, _ := os.ReadFile(filepath.Join(c.dir, fmt.Sprint("node", n), "log")); reclaimed.Match(log) {
				replicas++
			}
		}
		return replicas >= 3 && c.heaviest(1).Bytes < 3*mib
	})
	for n := 1; n <= nodes; n++ {
		if c.read(n, "@snapshots/s", heavy) != version(0) || c.read(n, heavy) != version(18) {
			t.Errorf("node %d lost the snapshot or the current version", n)
		}
		if r := c.status(n).Retention; r == nil || len(r.Snapshots) != 1 || r.From == 0 {
			t.Errorf("node %d reports retention %+v", n, r)
		}
	}
	if out, err := runDFS("watch", "--once", "--after", live[len(live)-1].Version, c.path(1)); err == nil ||
		!strings.Contains(out, "retained") {
		t.Errorf("dfs watch of expired history: %v, %s", err, out)
	}

	c.dfs("scrub", "--data", c.data(1))
	member := int(c.status(1).Groups[1].Members[0])
	c.dfs("dev", "stop", c.dir)
	if out := c.dfs("check", "--data", c.data(1)); strings.Count(out, "index: ok") < 2 {
		t.Errorf("dfs check:\n%s", out)
	}
	if out := c.dfs("dump", "log", "--data", c.data(member)); strings.Contains(out, "cannot decode") {
		t.Errorf("dfs dump:\n%s", out)
	}
}
