package faults

import (
	"bufio"
	"bytes"
	encoding "encoding/binary"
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

	"dfs/internal/api/control"
	"dfs/internal/host/config"
	"dfs/internal/index"
	"dfs/internal/leaf/ids"
	"dfs/internal/node"
	"dfs/internal/node/datadir"
	"dfs/shards"
)

// finder says what is the first to meet a damaged file.
type finder string

const (
	byStart finder = "start" // the node is stopped while the file is damaged
	byRead  finder = "read"
	byScrub finder = "scrub"
	byNode  finder = "node" // it rebuilds the replica without a read or a command
)

// A harm damages a file, given its contents.
type harm func(path string, contents []byte) error

// flipAt flips a bit at the offset that where finds in a file.
func flipAt(where func(contents []byte) int) harm {
	return func(path string, contents []byte) error {
		f, err := os.OpenFile(path, os.O_WRONLY, 0)
		if err != nil {
			return err
		}
		defer f.Close()
		at := where(contents)
		_, err = f.WriteAt([]byte{contents[at] ^ 2}, int64(at))
		return err
	}
}

func flipByte(at int) harm { return flipAt(func(b []byte) int { return (at + len(b)) % len(b) }) }

// flipFrame flips a bit in the first metadata frame of a compacted segment, or in its first data frame.
func flipFrame(data bool) harm {
	return flipAt(func(b []byte) int {
		entry := int(encoding.LittleEndian.Uint64(b[80:]))
		if data {
			entry += 20 * int(encoding.LittleEndian.Uint32(b[72:]))
		}
		return int(encoding.LittleEndian.Uint32(b[entry+8:])) + 9
	})
}

// flipThroughout flips a bit in every block of a table, so that any read of it meets one.
func flipThroughout(path string, contents []byte) (err error) {
	for at := 0; at < len(contents) && err == nil; at += 256 {
		err = flipByte(at)(path, contents)
	}
	return err
}

func halve(path string, contents []byte) error { return os.Truncate(path, int64(len(contents)/2)) }

// unlink removes a file, or a directory in one step.
func unlink(path string, _ []byte) error {
	if err := os.Rename(path, path+".gone"); err != nil {
		return err
	}
	return os.RemoveAll(path + ".gone")
}

// The kinds of segments, which take the place of a file name pattern.
const activeSegment, sealedSegment, compactedSegment = "active", "sealed", "compacted"

// A replica that cannot start fetches records, and then has no compacted segment. The next rebuild of a
// running replica copies one.
var damages = []struct {
	file, what string
	harm       harm
	by         finder
}{
	{compactedSegment, "metadata", flipFrame(false), byRead},
	{compactedSegment, "metadata", flipFrame(false), byStart},
	{compactedSegment, "data", flipFrame(true), byRead},
	{compactedSegment, "second header", flipByte(75), byScrub},
	{compactedSegment, "truncated", halve, byRead},
	{compactedSegment, "table", flipByte(-3), byStart},
	{compactedSegment, "header", flipByte(20), byStart},
	{sealedSegment, "header", flipByte(20), byScrub},
	{compactedSegment, "missing", unlink, byStart},
	{sealedSegment, "metadata", flipByte(72), byRead},
	{sealedSegment, "truncated", halve, byRead},
	{sealedSegment, "missing", unlink, byNode},
	{activeSegment, "header", flipByte(20), byStart},
	{activeSegment, "metadata", flipByte(72), byStart},
	{activeSegment, "missing", unlink, byNode},
	{"segments", "missing", unlink, byNode},
	{"index", "missing", unlink, byNode},
	{".", "missing", unlink, byNode},
	{"view", "flipped", flipByte(17), byScrub},
	{"segments/mark", "flipped", flipByte(17), byStart},
	{"index/*.sst", "flipped", flipByte(100), byScrub},
	{"index/*.sst", "flipped throughout", flipThroughout, byRead},
	{"checkpoints/[0-9]*/MANIFEST-*", "flipped", flipByte(20), byStart},
	{"checkpoints/[0-9]*/*.sst", "flipped", flipByte(100), byStart}, // and with them those of the index
	{"index/*.sst", "flipped", flipByte(100), byStart},
	{"index/*.sst", "missing", unlink, byStart},
	{"index/MANIFEST-*", "flipped", flipByte(-5), byStart},
	{"index/marker.*", "missing", unlink, byStart},
	{"index/OPTIONS-*", "flipped", flipByte(1), byStart},
	{"view", "truncated", halve, byStart},
	{"floor", "missing", unlink, byStart},
	{"node.state", "flipped", flipByte(30), byStart},
	{"replica.state", "flipped", flipByte(-11), byStart},
	{"replica.state", "missing", unlink, byStart},
	{"node.state", "missing", unlink, byStart},
}

// FT1: whichever file of one replica is damaged, and whatever finds that, its node reads every file
// correctly, and the replica is repaired. Files that are open on a running node stay usable.
func TestDamage(t *testing.T) {
	for name, nodes := range map[string]int{"root": 3, "group": 4} {
		t.Run(name, func(t *testing.T) { testDamage(t, nodes) })
	}
}

func testDamage(t *testing.T, nodes int) {
	c := newSecure(t, func(c *node.Config) { c.CatchUp = config.Duration(time.Second) })
	if nodes > size {
		c.grow()
		c.awaitLayout("all nodes to hold data", 3, func(holders []ids.NodeID) bool { return len(holders) == nodes })
	}
	data := c.Nodes[0].Config.Data
	t.Cleanup(func() { // node 1 has reason to log errors
		if !t.Failed() {
			_ = os.Truncate(c.Nodes[0].LogPath(), 0)
		}
	})
	replica := c.fillReplica()
	if nodes == size {
		replica = data
	}
	sums := func() string { // history is not in the page cache
		return c.shell(`cd $0/@t=$(date +%s.%N); md5sum d/*`, c.path(1))
	}
	want := sums()
	scrub := func() string {
		out, err := exec.Command(c.program, "scrub", "--data", data).CombinedOutput()
		if err != nil {
			t.Fatalf("dfs scrub: %v, %s", err, out)
		}
		return string(out)
	}
	for _, d := range damages {
		what, stillOpen := fmt.Sprintf("%s, %s, found by %s", d.file, d.what, d.by), func() bool { return true }
		// The log of the root group stays short, and no read of a file needs it.
		groupOnly := slices.Contains([]string{".", compactedSegment, sealedSegment}, d.file) || d.by == byRead
		rootOnly := d.file == "node.state"
		if groupOnly && replica == data || rootOnly && replica != data {
			continue
		}
		inCheckpoint := strings.HasPrefix(d.file, "checkpoints/")
		fresh := d.by == byRead && strings.HasPrefix(d.file, "index/") // a start empties the caches
		if d.by == byStart || fresh {
			if _, err := c.Stop(c.Nodes[:1]); err != nil {
				t.Fatal(err)
			}
		}
		if fresh {
			c.restart(1)
			c.awaitMembers(1, nodes)
		}
		if d.by != byStart {
			stillOpen = c.holdOpen(c.path(1, "d", "1"))
		}
		if inCheckpoint {
			writeCheckpoint(t, replica)
		}
		files := findFiles(replica, d.file)
		if len(files) == 0 {
			t.Fatalf("%s: there is no such file", what)
		}
		incarnation := func() string { b, _ := os.ReadFile(filepath.Join(replica, "replica.state")); return string(b) }
		before := incarnation()
		for _, path := range files {
			contents, err := os.ReadFile(path)
			leftover := len(contents) == 0 && filepath.Ext(path) == ".sst" // of an aborted compaction
			if errors.Is(err, syscall.EISDIR) || err == nil && !leftover {
				err = d.harm(path, contents)
			}
			if err != nil && !errors.Is(err, os.ErrNotExist) { // or removed by one that has finished
				t.Fatalf("%s: %v", what, err)
			}
		}
		if d.by == byStart {
			c.restart(1)
		}
		if d.by == byNode {
			waitFor(t, "the rebuild: "+what, func() bool { now := incarnation(); return now != "" && now != before })
		}
		if d.by != byScrub && sums() != want {
			t.Fatalf("%s: node 1 reads other contents", what)
		}
		c.awaitMembers(1, nodes)
		if d.by != byScrub { // the restart at the end of the rebuild would cut off the scrub
			waitFor(t, "the rebuild: "+what, func() bool {
				st := c.wholeStatus()
				return st.Phase == control.Serving && len(st.Members) == nodes && len(st.Damaged) == 0
			})
		}
		gone := func(path string) bool { _, err := os.Stat(path); return err != nil }
		// Background work may meet the damage first, or replace the damaged tables.
		preempted := func() bool { return filepath.Ext(d.file) == ".sst" && slices.ContainsFunc(files, gone) }
		first := scrub()
		t.Logf("%s: %s", what, first)
		if d.by == byScrub && foundNothing(first) && !preempted() || !foundNothing(scrub()) {
			t.Fatalf("%s: the first scrub has not repaired it", what)
		}
		if !stillOpen() || sums() != want {
			t.Fatalf("%s: the repair has broken an open file, or changed contents", what)
		}
		if _, err := os.Stat(files[0]); inCheckpoint && err == nil {
			t.Fatalf("%s: the checkpoint is still there", what)
		}
		waitFor(t, "the removal of the damaged files", func() bool { return len(findFiles(replica, "aside")) == 0 })
	}
	if _, err := c.Stop(c.Nodes[:1]); err != nil {
		t.Fatal(err)
	}
	c.shell(`$0 check --data $1`, c.program, data)
}

// writeCheckpoint gives a stopped replica a checkpoint, which it would write only for an expired segment.
func writeCheckpoint(t *testing.T, replica string) {
	kv, err := index.OpenPebble(filepath.Join(replica, "index"), index.PebbleConfig{})
	if err != nil {
		t.Fatal(err)
	}
	x := index.New(kv, index.Config{})
	commit, err := datadir.WriteCheckpoint(replica, kv)
	if err == nil {
		err = commit(shards.IndexedUpTo(x))
	}
	if err := errors.Join(err, x.Close()); err != nil {
		t.Fatal(err)
	}
}

func foundNothing(scrubOutput string) bool {
	return strings.Contains(scrubOutput, " 0 repaired") && !strings.Contains(scrubOutput, "rebuilt")
}

// fillReplica writes files to the directory d until a replica on node 1 has each kind of segment.
// It returns the directory of that replica.
func (c *cluster) fillReplica() (replica string) {
	c.shell(`mkdir $0/d; for i in $(seq 60); do seq $i 3000 >$0/d/$i; done
		for i in $(seq 20) $(seq 20); do head -c 99k /dev/urandom >$0/d/twice$i; done; sync $0/d/1`, c.path(1))
	time.Sleep(3 * time.Second) // the new policy must find the overwritten data expired
	ask(c, control.SetRetention, keepAll(time.Second))
	data := c.Nodes[0].Config.Data
	waitFor(c.t, "a compacted segment", func() bool {
		all := findFiles(data, "groups/*")
		i := slices.IndexFunc(all, func(dir string) bool { return len(findFiles(dir, compactedSegment)) > 0 })
		if i >= 0 {
			replica = all[i]
		}
		return i >= 0
	})
	ask(c, control.SetRetention, keepAll(time.Hour))
	for i := 0; len(findFiles(replica, sealedSegment)) == 0; i++ {
		c.shell(`dd if=/dev/urandom of=$0 bs=1M count=8 conv=fsync status=none`, c.path(1, "d", fmt.Sprint("large", i)))
	}
	return replica
}

// findFiles returns the files of a replica that match a pattern, or one segment of a kind.
func findFiles(replica, pattern string) []string {
	if !slices.Contains([]string{activeSegment, sealedSegment, compactedSegment}, pattern) {
		all, _ := filepath.Glob(filepath.Join(replica, pattern))
		return all
	}
	kind := activeSegment
	for _, path := range slices.Backward(findFiles(replica, "segments/segment-*")) {
		f, err := os.Open(path)
		if err != nil {
			continue
		}
		header := make([]byte, 128)
		_, _ = f.ReadAt(header, 0)
		f.Close()
		switch {
		case !bytes.HasPrefix(header, []byte("dfsLOG")): // a spare
		case header[12] > 1:
			if pattern == compactedSegment && encoding.LittleEndian.Uint32(header[76:]) > 10 { // with data
				return []string{path}
			}
		case pattern == kind:
			return []string{path}
		default:
			kind = sealedSegment
		}
	}
	return nil
}

// holdOpen opens a file in another process, and returns a function that reads and closes it.
func (c *cluster) holdOpen(path string) (usable func() bool) {
	cmd := exec.CommandContext(c.t.Context(), "sh", "-ec", `exec 3<$0; echo; read x || :; cmp - $0 <&3`, path)
	in, _ := cmd.StdinPipe()
	out, _ := cmd.StdoutPipe()
	if err := cmd.Start(); err != nil {
		c.t.Fatal(err)
	}
	_, _ = bufio.NewReader(out).ReadString('\n')
	return func() bool { in.Close(); return cmd.Wait() == nil }
}
