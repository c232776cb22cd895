package faults

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/cli/devcluster"
	"dfs/internal/leaf/ids"
	"dfs/tests/loopdisk"
	"dfs/tests/testenv"
)

// shelves is a cluster whose nodes store their files on loop devices.
type shelves struct {
	*cluster
	disks map[string]*loopdisk.Disk // by path
	sums  string                    // of the files in the directory "kept"
	round int

	dir       string // has the disks
	diskBytes int64
}

// diskRebuildAfter shortens the time for which a disk may be out of order.
const diskRebuildAfter = 3 * time.Second

// startShelves starts a cluster with a client, writes some files, and then moves them to new disks. Its links
// are Unix sockets unless overTCP is set.
func startShelves(t *testing.T, nodes, disks int, overTCP bool) *shelves {
	return startShelvesOf(t, nodes, disks, overTCP, 1<<30)
}

// startShelvesOf is startShelves with a size for the disks.
func startShelvesOf(t *testing.T, nodes, disks int, overTCP bool, diskBytes int64) *shelves {
	s := startWithoutDisks(t, nodes, overTCP, diskBytes)
	s.writeKept()
	s.moveToDisks(disks)
	return s
}

// startEmptyShelves is startShelvesOf without the files.
func startEmptyShelves(t *testing.T, nodes, disks int, diskBytes int64) *shelves {
	s := startWithoutDisks(t, nodes, false, diskBytes)
	s.moveToDisks(disks)
	return s
}

func startWithoutDisks(t *testing.T, nodes int, overTCP bool, diskBytes int64) *shelves {
	testenv.NeedPrograms(t, "mkfs.ext4")
	ctx, cancel := context.WithTimeout(context.Background(), waitTimeout)
	defer cancel()
	dir, o := t.TempDir(), devcluster.Options{Nodes: nodes, Shards: 16, RebuildAfter: diskRebuildAfter}
	dev, err := devcluster.Create(filepath.Join(dir, "cluster"), o)
	if overTCP {
		dev.Close()
		dev, err = devcluster.Deploy(ctx, binary, t.TempDir(), o)
	}
	if err != nil {
		t.Fatal(err)
	}
	s := &shelves{cluster: &cluster{t: t, Cluster: dev, program: binary}, disks: map[string]*loopdisk.Disk{}}
	s.dir = dir
	s.diskBytes = diskBytes
	s.expected = []string{"a disk does not work", filepath.Join(dir, "disk")}
	s.registerCleanup()
	if overTCP {
		s.must(dev.DeployClient(ctx))
	} else {
		s.must(dev.AddClients(1))
		s.restart(upTo(nodes + 1)...)
	}
	return s
}

func (s *shelves) writeKept() {
	s.must(os.Mkdir(s.path(1, "kept"), 0o755))
	for i := range 48 {
		data := make([]byte, 600<<10)
		rand.Read(data)
		s.must(os.WriteFile(s.path(1, "kept", fmt.Sprint(i)), data, 0o644))
	}
	s.sums = s.shell(`cd "$0" && sync . && md5sum *`, s.path(1, "kept"))
	if strings.Count(s.sums, "\n") != 48 {
		s.t.Fatalf("the sums are %s", s.sums)
	}
}

// moveToDisks gives each node a number of disks in place of its data directory.
func (s *shelves) moveToDisks(disks int) {
	for n := 1; n <= len(s.Nodes); n++ {
		for i := range disks {
			s.addDisk(n, filepath.Join(s.dir, fmt.Sprintf("disk%d-%d", n, i+1)))
		}
		s.dfs(n, "disk", "remove", "0")
	}
	s.awaitDisks("all disks to be used", func(d control.Disk) bool { return (len(d.Groups) > 0) == (d.Number > 0) })
}

func (s *shelves) must(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

func (s *shelves) addDisk(n int, path string) {
	d, err := loopdisk.New(path, s.diskBytes)
	if err != nil {
		testenv.Unavailable(s.t, "no loop device: %v", err)
	}
	s.disks[path] = d
	s.t.Cleanup(func() { // this precedes the cleanup of the cluster, which needs the disk
		_ = d.Thaw() // it need not be frozen
	})
	s.afterStop = append(s.afterStop, d.Close)
	s.dfs(n, "disk", "add", path)
}

// try runs a command for a node, and returns its output.
func (s *shelves) try(n int, args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), waitTimeout)
	defer cancel()
	out, err := exec.CommandContext(ctx, binary, append(args, "--data", s.Nodes[n-1].Config.Data)...).CombinedOutput()
	return string(out), err
}

func (s *shelves) dfs(n int, args ...string) string {
	s.t.Helper()
	out, err := s.try(n, args...)
	if err != nil {
		s.t.Fatalf("dfs %v: %v: %s", args, err, out)
	}
	return out
}

// awaitDisks waits until all files have all their copies, nothing moves, and ok holds for every disk.
func (s *shelves) awaitDisks(what string, ok func(control.Disk) bool) {
	s.t.Helper()
	defer func() {
		if s.t.Failed() {
			status, _ := s.try(1, "status", "--verbose")
			list, _ := s.try(1, "disk", "list")
			s.t.Log(status, list)
		}
	}()
	waitFor(s.t, what, func() bool {
		time.Sleep(100 * time.Millisecond)
		st := s.wholeStatus()
		for _, n := range st.Nodes {
			if len(n.Disks) == 0 || slices.ContainsFunc(n.Disks, func(d control.Disk) bool { return !ok(d) }) {
				return false
			}
		}
		return st.Rebalancing == nil && !slices.ContainsFunc(st.Groups, func(g control.Group) bool {
			return g.HasFiles() && (g.Unavailable || len(g.Members) < min(3, len(s.Nodes)))
		})
	})
}

// awaitRebuild waits until a disk has a state, and all its replicas are on other disks.
func (s *shelves) awaitRebuild(disk *loopdisk.Disk, state string) {
	s.t.Helper()
	s.awaitDisks("the rebuild of the "+state+" disk", func(d control.Disk) bool {
		return d.Path != disk.Path || d.State == state && len(d.Groups) == 0
	})
}

// awaitEvacuation waits until a disk that another program fills has no replicas, and all groups have space.
func (s *shelves) awaitEvacuation(full ...*loopdisk.Disk) {
	s.t.Helper()
	waitFor(s.t, "the replicas to leave the full disk", func() bool { // shards avoid its groups for another minute
		time.Sleep(100 * time.Millisecond)
		for _, d := range full { // or the space of the replicas that have left might make it usable again
			s.must(d.Fill())
		}
		out, _ := s.try(1, "status", "--verbose")
		st := s.wholeStatus()
		return strings.Contains(out, "Other disks have taken its replicas. Delete") &&
			!slices.ContainsFunc(st.Groups, func(g control.Group) bool {
				return g.HasFiles() && (g.Free == 0 || len(g.Members) < min(3, len(s.Nodes)))
			})
	})
}

// awaitVerdict waits until the status begins with a verdict, and names a disk.
func (s *shelves) awaitVerdict(verdict string, d *loopdisk.Disk) {
	s.t.Helper()
	var out string
	defer func() {
		if s.t.Failed() {
			s.t.Log(out)
		}
	}()
	waitFor(s.t, "the verdict "+verdict, func() bool {
		out, _ = s.try(1, "status")
		return strings.HasPrefix(out, verdict) && strings.Contains(out, d.Path)
	})
}

// awaitReturn waits until a disk is in use again, and has no leftovers.
func (s *shelves) awaitReturn(disk *loopdisk.Disk) {
	s.t.Helper()
	s.awaitDisks("the return of the disk", func(d control.Disk) bool {
		found, _ := filepath.Glob(filepath.Join(d.Path, "dfs-*", "groups", "*"))
		return d.Path != disk.Path || d.State == control.DiskOK && len(d.Groups) > 0 && len(found) == len(d.Groups)
	})
}

// diskOf returns the disk with a node's replica of a group.
func (s *shelves) diskOf(n int, g ids.Group) *loopdisk.Disk {
	s.t.Helper()
	for _, d := range s.wholeStatus().Nodes[n-1].Disks {
		if slices.Contains(d.Groups, g) {
			return s.disks[d.Path]
		}
	}
	s.t.Fatalf("node %d has no replica of group %d", n, g)
	return nil
}

// group returns the group with the namespace, or another one with files.
func (s *shelves) group(namespace bool) control.Group {
	groups := s.wholeStatus().Groups
	return groups[slices.IndexFunc(groups, func(g control.Group) bool { return g.HasFiles() && g.Namespace == namespace })]
}

// underLoad calls fault while a writer runs on every mount. No call may fail, and no file may change.
func (s *shelves) underLoad(fault func(ledgers []*ledger)) {
	s.t.Helper()
	s.round++
	s.checkGrowth()
	var ledgers []*ledger
	for n := range len(s.All()) {
		ledgers = append(ledgers, s.startAppender(n+1, fmt.Sprintf("log%d-%d", s.round, n+1)))
	}
	awaitProgress(s.t, "to start", ledgers)
	fault(ledgers)
	awaitProgress(s.t, "to go on", ledgers)
	for _, l := range ledgers {
		l.finish()
		checkLedgers(s.t, 1, s.readFile(1, fmt.Sprintf("log%d-%d", s.round, l.node)), []*ledger{l})
	}
	s.checkFiles()
	s.checkGrowth()
}

func (s *shelves) checkFiles() {
	s.t.Helper()
	for n := range len(s.All()) {
		if sums := s.shell(`cd "$0" && md5sum *`, s.path(n+1, "kept")); sums != s.sums {
			s.t.Fatalf("FT1: the files differ on mount %d", n+1)
		}
	}
}

// checkBulkFiles checks that files which a client writes at the same time reach all groups, and are intact.
func (s *shelves) checkBulkFiles() {
	logged := func() (bytes []int64) {
		for _, d := range s.wholeStatus().Nodes[0].Disks[1:] {
			bytes = append(bytes, d.Total-d.Free)
		}
		return bytes
	}
	before := logged()
	waitFor(s.t, "bulk files on all disks", func() bool { // the mount tells bulk files by their timing
		s.shell(`cat "$0"/kept/? "$0"/kept/1? >"$1"/source; cd "$0"
			for i in 1 2 3 4; do dd if="$1"/source of=bulk$i.$$ bs=1M status=none & done; wait
			for i in 1 2 3 4; do cmp "$1"/source "$2"/bulk$i.$$; done`, s.path(len(s.All())), s.t.TempDir(), s.path(2))
		for i, bytes := range logged() {
			if bytes < before[i]+8<<20 {
				return false
			}
		}
		return true
	})
}

// checkBare fails if something has been written into the mount point of a disk that is not mounted.
func (s *shelves) checkBare(d *loopdisk.Disk) {
	s.t.Helper()
	if entries, err := os.ReadDir(d.Path); len(entries) > 0 || err != nil {
		s.t.Fatalf("the bare mount point %s has %v (%v)", d.Path, entries, err)
	}
}

// FT1, FT9, RH4: three nodes use four disks each. A disk that is pulled, hangs, is unmounted or fills up under load
// costs only its replicas, and those come back without a command.
func TestDiskFaults(t *testing.T) {
	s := startShelves(t, 3, 4, false)
	root := s.wholeStatus().View
	s.checkBulkFiles()

	s.underLoad(func(ledgers []*ledger) {
		d := s.diskOf(2, s.group(true).Group)
		s.must(d.Pull())
		s.awaitRebuild(d, "failed")
		s.awaitVerdict("degraded", d)
		s.must(d.Unmount()) // the node has closed its files
		if out := s.dfs(2, "disk", "remove", d.Path); !strings.Contains(out, "wipe it") {
			t.Errorf("the removal of a failed disk says: %s", out)
		}
		s.addDisk(2, d.Path+"-new")
		s.awaitReturn(s.disks[d.Path+"-new"])
	})
	s.underLoad(func(ledgers []*ledger) {
		d := s.diskOf(1, s.group(true).Group)
		s.must(d.Freeze())
		s.awaitRebuild(d, "hung")
		awaitProgress(t, "to go on beside the hung disk", ledgers)
		s.checkFiles()
		if out, err := s.try(1, "node", "reload"); err == nil || !strings.Contains(out, "does not answer") {
			t.Errorf("a reload beside the hung disk: %v: %s", err, out)
		}
		s.must(d.Thaw())
		s.awaitReturn(d)
	})
	s.underLoad(func([]*ledger) {
		d := s.diskOf(3, s.group(true).Group)
		s.must(d.Detach())
		s.awaitRebuild(d, "missing")
		s.checkBare(d)
		s.must(d.Mount())
		s.awaitReturn(d)
	})
	s.underLoad(func([]*ledger) {
		d := s.diskOf(2, s.group(false).Group)
		s.dfs(2, "disk", "remove", d.Path)
		if found, _ := filepath.Glob(filepath.Join(d.Path, "dfs-*")); len(found) > 0 {
			t.Errorf("the removed disk still has %v", found)
		}
		s.must(d.Unmount())
	})

	d := s.diskOf(3, s.group(true).Group) // writes to its groups fail for a moment
	s.awaitEvacuation(d)
	s.underLoad(func([]*ledger) {})
	if now := s.wholeStatus().View; now != root {
		t.Errorf("FT9: the root group went from view %d to %d:\n%s", root, now,
			s.shell(`grep -hv group= "$0"/node*/log | sort`, s.Dir))
	}
}

// FT1: if the nodes start before some of their disks are mounted, they serve what they can, and leave the mount
// points alone. The only copies of a group are not given up. A replica leaves a disk that is full at boot.
func TestDisksMissingAtBoot(t *testing.T) {
	s := startShelves(t, 3, 2, false)
	g := s.group(false).Group
	missing := []*loopdisk.Disk{s.diskOf(1, g), s.diskOf(2, g), s.diskOf(3, g)}
	s.kill(1, 2, 3, 4)
	for _, d := range missing {
		s.must(d.Unmount())
	}
	s.restart(1, 2, 3, 4)
	s.must(os.Mkdir(s.path(4, "meanwhile"), 0o755))
	time.Sleep(diskRebuildAfter + 3*time.Second)
	s.awaitVerdict("unavailable", missing[0])
	for _, d := range missing {
		s.checkBare(d)
	}
	s.must(missing[1].Mount())
	s.awaitDisks("the rebuild from the one disk", func(d control.Disk) bool { return !d.Broken() || len(d.Groups) == 0 })
	s.checkFiles()
	s.checkBare(missing[0])
	for _, d := range []*loopdisk.Disk{missing[0], missing[2]} {
		s.must(d.Mount())
	}
	s.awaitReturn(missing[0])
	s.awaitReturn(missing[2])
	s.checkFiles()

	s.kill(1) // so that the replica cannot even start, and its node cannot measure it
	s.must(missing[0].Fill())
	s.restart(1)
	s.awaitEvacuation(missing[0])
	s.checkFiles()
}

// The only survivor of a cluster has lost one of its disks too. The operator gives up the files of that disk, and
// keeps the others.
func TestSurvivorLacksDisk(t *testing.T) {
	s := startShelves(t, 3, 2, false)
	names := s.diskOf(1, s.group(true).Group)
	var dead *loopdisk.Disk
	for _, g := range s.wholeStatus().Groups {
		if g.HasFiles() && s.diskOf(1, g.Group) != names {
			dead = s.diskOf(1, g.Group)
		}
	}
	s.kill(1, 2, 3, 4)
	s.must(dead.Unmount())
	if out, err := s.try(1, "node", "recover", "--lost", "2,3"); err == nil || !strings.Contains(out, "add --force") {
		t.Fatalf("without --force: %v: %s", err, out)
	}
	s.dfs(1, "node", "recover", "--lost", "2,3", "--force")
	s.restart(1) // does not wait for a node that it takes to lack a quorum
	s.awaitVerdict("unavailable", dead)
	s.dfs(1, "disk", "remove", dead.Path, "--force")
	s.awaitMembers(1, 1)
	const compare = `cd "$1"; md5sum * >"$2" 2>/dev/null || :; "$0" lost | grep -v '^ ' | wc -l; cat "$2"`
	out := s.shell(compare, s.program, s.path(1, "kept"), filepath.Join(t.TempDir(), "sums"))
	lost, intact, _ := strings.Cut(out, "\n")
	for line := range strings.Lines(intact) {
		if !strings.Contains(s.sums, line) {
			t.Errorf("a file has changed: %s", line)
		}
	}
	if count := strings.Count(intact, "\n"); count%48 == 0 || lost != fmt.Sprint(48-count) {
		t.Errorf("of 48 files, %d are intact, and %s are listed as lost", count, lost)
	}
}

// FT1: a disk that is restored from a snapshot does not take over its group, which would make the other replicas
// drop what it lacks.
func TestDiskIsRolledBack(t *testing.T) {
	s := startShelves(t, 3, 1, false)
	g := s.group(true).Group
	old, others := s.diskOf(1, g), []*loopdisk.Disk{s.diskOf(2, g), s.diskOf(3, g)}
	s.must(old.Freeze())
	s.shell(`cp --sparse=always "$0" "$0.old"`, old.Path+".img")
	s.must(old.Thaw())
	s.awaitDisks("all copies", func(control.Disk) bool { return true })
	s.shell(`echo later >"$0"; sync "$0"`, s.path(1, "later"))
	time.Sleep(7 * time.Second) // until the data directory knows of that
	s.kill(1, 2, 3, 4)
	s.must(errors.Join(old.Unmount(), others[0].Unmount(), others[1].Unmount()))
	s.must(errors.Join(os.Rename(old.Path+".img.old", old.Path+".img"), old.Mount()))

	mounted := make(chan error)
	go func() {
		time.Sleep(6 * time.Second) // a replica that has started alone takes over within that
		mounted <- errors.Join(others[0].Mount(), others[1].Mount())
	}()
	s.restart(1, 2, 3, 4)
	s.must(<-mounted)
	s.awaitDisks("all copies", func(d control.Disk) bool { return !d.Broken() })
	if text := s.readFile(1, "later"); text != "later\n" {
		t.Errorf("FT1: the file has %q", text)
	}
}

// The only replica of a group refuses to serve an older state, however often its disk is restored. Once the
// operator accepts that state, the files that it lacks are listed as lost.
func TestOnlyDiskIsRolledBack(t *testing.T) {
	s := startShelves(t, 1, 2, false)
	s.expected = append(s.expected, "is an old copy", "rolled back")
	d := s.diskOf(1, s.group(false).Group)
	s.must(d.Freeze())
	s.shell(`cp --sparse=always "$0" "$0.old"`, d.Path+".img")
	s.must(d.Thaw())
	s.checkBulkFiles() // which puts new files into both groups
	s.sums = s.shell(`cd "$0"; mv ../bulk* .; sync *; md5sum *`, s.path(1, "kept"))
	s.stop(2, 1)

	for _, restore := range []bool{true, false, true} {
		if restore {
			s.must(d.Unmount())
			s.shell(`cp --sparse=always "$0.old" "$0"`, d.Path+".img")
			s.must(d.Mount())
		}
		s.must(os.Truncate(s.Nodes[0].LogPath(), 0))
		ctx, cancel := context.WithTimeout(context.Background(), waitTimeout)
		_, _ = s.Start(ctx, s.program, s.selected([]int{1})) // it may serve the other group for a moment
		cancel()
		waitFor(t, "the node to stop", func() bool { pid, _ := control.Holder(s.Nodes[0].Config.Data); return pid == 0 })
		waitFor(t, "the hint", func() bool { // the node releases its lock first
			log, _ := os.ReadFile(s.Nodes[0].LogPath())
			return bytes.Contains(log, []byte("is an old copy")) && bytes.Contains(log, []byte("dfs: hint: "))
		})
	}
	s.shell(`sh -c "$(sed -n 's/^dfs: hint: .*stop this node and run: //p' "$0")"`, s.Nodes[0].LogPath())
	s.restart(1, 2)
	s.checkLostFiles()
}

// FT1: five nodes over TLS lose two disks of one group at once. When the last disk of a node then fills up, other
// nodes take its replicas.
func TestDisksOfFiveNodes(t *testing.T) {
	s := startShelves(t, 5, 2, true)
	g := s.group(true)
	s.underLoad(func([]*ledger) {
		a, b := s.diskOf(int(g.Members[0]), g.Group), s.diskOf(int(g.Members[1]), g.Group)
		s.must(a.Pull())
		s.must(b.Pull())
		s.awaitRebuild(a, "failed")
		s.awaitRebuild(b, "failed")
	})
	var used []*loopdisk.Disk
	for _, d := range s.wholeStatus().Nodes[g.Members[0]-1].Disks {
		if len(d.Groups) > 0 {
			used = append(used, s.disks[d.Path])
		}
	}
	s.awaitEvacuation(used...)
	s.underLoad(func([]*ledger) {})
}

// A single node moves its replicas off a disk that is full. It goes on without a disk that has failed, and the
// files on that wait until the operator gives them up.
func TestLastCopyOnFailedDisk(t *testing.T) {
	s := startShelves(t, 1, 4, false)
	full := s.diskOf(1, s.group(true).Group)
	s.kill(1)
	s.must(full.Fill())
	s.restart(1)
	s.awaitEvacuation(full)
	s.checkFiles()
	s.dfs(1, "disk", "remove", full.Path)
	s.awaitDisks("the data to settle", func(d control.Disk) bool { return d.Path != full.Path })

	d := s.diskOf(1, s.group(false).Group)
	s.must(d.Pull())
	waitFor(t, "the failure", func() bool { return strings.Contains(s.dfs(1, "disk", "list"), "failed") })
	if out, err := s.try(1, "disk", "remove", d.Path); err == nil || !strings.Contains(out, "give up its files") {
		t.Fatalf("the removal of the last copy: %v: %s", err, out)
	}
	s.dfs(1, "disk", "remove", d.Path, "--force")
	s.awaitDisks("the loss", func(o control.Disk) bool { return o.Path != d.Path })
	s.must(errors.Join(d.Unmount(), d.Remount()))
	if out, err := s.try(1, "disk", "add", d.Path); err == nil || !strings.Contains(out, "may have the last copy") {
		t.Errorf("adding the disk again: %v: %s", err, out)
	}
	s.checkLostFiles()
}

// checkLostFiles checks that some files are listed as lost, that those cannot be read, and that all others are intact.
func (s *shelves) checkLostFiles() {
	t := s.t
	var lost []byte
	waitFor(t, "the list of lost files", func() bool { // the mount restarts
		var err error
		lost, err = exec.Command(binary, "lost", s.path(1)).Output()
		return err == nil && len(lost) > 0
	})
	for line := range strings.Lines(s.sums) {
		path := s.path(1, "kept", strings.Fields(line)[1])
		sum, err := exec.Command("md5sum", path).Output()
		if listed := bytes.Contains(lost, []byte(path+"\n")); listed != (err != nil) || !listed && string(sum[:32]) != line[:32] {
			t.Errorf("%s is listed as lost: %v; its sum: %s, %v", path, listed, sum, err)
		}
	}
}
