package faults

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/node"
	"dfs/namespace"
	"dfs/tests/testenv"
)

// U36 on five nodes and two clients: what sharing costs, and what happens when a mount fails.
func TestSharedFiles(t *testing.T) {
	c := startWithClients(t, leaseNodes, 2)
	c.awaitAllReplicas()
	run := func(name string, test func(*cluster)) {
		t.Run(name, func(t *testing.T) { test(&cluster{t: t, Cluster: c.Cluster, program: c.program}) })
	}
	run("unshared files", (*cluster).checkUnsharedFiles)
	run("writers of one page", (*cluster).checkWritersOfOnePage)
	run("creators", (*cluster).checkCreatorsOfOneFile)
	run("truncation among writes", (*cluster).checkTruncationAmongWrites)
	run("snapshots", (*cluster).checkSnapshotsOfBufferedWrites)
	run("capabilities", (*cluster).checkRemoteCapabilities)
	run("reader is upgraded", (*cluster).checkUpgradedReaders)
	run("reader hangs", (*cluster).checkHangingReader)
}

// recalls returns how many recalls all mounts have answered, and for how many they have waited in vain.
func (c *cluster) recalls() (answered, revoked uint64) {
	for n := range len(c.All()) {
		stats := c.leases(n + 1)
		answered += stats.Recalls
		revoked += stats.Revocations
	}
	return answered, revoked
}

// stallWatch returns a function that reports whether a busy machine has cost a mount its rights since the
// last call. That excuses sendfile(2), but only twice.
func (c *cluster) stallWatch() (stalled func() bool) {
	_, first := c.recalls()
	last := first
	return func() bool {
		before := last
		_, last = c.recalls()
		return last > before && last <= first+2
	}
}

func (c *cluster) openShared(n int, name string) *os.File {
	f := must(os.OpenFile(c.path(n, name), os.O_RDWR|os.O_CREATE, 0o644))(c.t)
	c.t.Cleanup(func() { f.Close() })
	return f
}

// spliced returns the start of a file as splice(2) sees it, which asks the mount for no attributes.
func (c *cluster) spliced(f *os.File) []byte {
	r, w, err := os.Pipe()
	if err != nil {
		c.t.Fatal(err)
	}
	defer r.Close()
	defer w.Close()
	data := make([]byte, must(unix.Splice(int(f.Fd()), new(int64), int(w.Fd()), nil, 4096, 0))(c.t))
	must(r.Read(data))(c.t)
	return data
}

// A file that only one mount uses causes no recall, and no message but those of its writes.
func (c *cluster) checkUnsharedFiles() {
	const writes = 120 // within the file's head; a striped write takes further requests, which package stripe counts
	c.shell(`mkdir "$0"`, c.path(firstClient, "alone"))
	f := c.openShared(firstClient, "alone/f")
	block := make([]byte, 64<<10) // too large to be merged
	must(f.Write(block))(c.t)
	recalled, _ := c.recalls()
	before := c.leases(firstClient).Requests
	began := time.Now()
	for range writes {
		must(f.Write(block))(c.t)
	}
	sent := int(c.leases(firstClient).Requests - before)
	if limit := writes + int((1+time.Since(began).Seconds())*requestsPerSecond); sent > limit {
		c.t.Errorf("%d writes take %d requests, want at most %d", writes, sent, limit)
	}
	if now, _ := c.recalls(); now != recalled {
		c.t.Errorf("%d recalls", now-recalled)
	}
}

// Each writer holds the lock of a page that the others need dropped. If the mounts waited for each
// other, only revocations would end that.
func (c *cluster) checkWritersOfOnePage() {
	const rounds = 50
	var files []*os.File
	for _, n := range []int{1, leaseNodes, firstClient} {
		files = append(files, c.openShared(n, "page"))
	}
	_, before := c.recalls()
	var want []byte
	for round := range rounds {
		results := make(chan error)
		for i, f := range files {
			at := int64(len(want))
			want = append(want, byte('a'+i))
			go func() {
				_, err := f.WriteAt([]byte{byte('a' + i)}, at)
				results <- err
			}()
		}
		for range files {
			must(0, <-results)(c.t)
		}
		if got := c.spliced(files[round%len(files)]); !bytes.Equal(got, want) {
			c.t.Fatalf("round %d: read %q, want %q", round, got, want)
		}
	}
	if _, revoked := c.recalls(); revoked-before > 2 { // a busy machine may stall now and then
		c.t.Errorf("%d revocations", revoked-before)
	}
}

// The ranks of a job create one file at once, and one of them writes while the others are still in open(2).
func (c *cluster) checkCreatorsOfOneFile() {
	const data = "header"
	mounts := []int{1, leaseNodes, firstClient, secondClient}
	stalled := c.stallWatch()
	for round := range 40 {
		files := make([]*os.File, len(mounts))
		failures := make([]error, len(mounts))
		var ranks sync.WaitGroup
		for i, n := range mounts {
			ranks.Go(func() {
				files[i], failures[i] = os.OpenFile(c.path(n, fmt.Sprint("job", round)), os.O_RDWR|os.O_CREATE, 0o644)
				if failures[i] == nil && i == round%len(mounts) {
					_, failures[i] = files[i].WriteString(data)
				}
			})
		}
		ranks.Wait()
		must(0, errors.Join(failures...))(c.t)
		for _, f := range files {
			if got := c.spliced(f); string(got) != data && !stalled() {
				c.t.Errorf("splice of %s gives %q", f.Name(), got)
			}
			f.Close()
		}
	}
}

// One mount truncates a file while two others write. Once all have returned, every kernel has the same bytes.
func (c *cluster) checkTruncationAmongWrites() {
	files := []*os.File{c.openShared(1, "cut"), c.openShared(leaseNodes, "cut"), c.openShared(firstClient, "cut")}
	stalled := c.stallWatch()
	for round := range 60 {
		failures := make([]error, len(files))
		seen := make([]string, len(files))
		var changed, done sync.WaitGroup
		changed.Add(len(files))
		for i, f := range files {
			done.Go(func() {
				var err error
				if i == round%len(files) {
					err = f.Truncate(100)
				} else {
					_, err = f.WriteAt(bytes.Repeat([]byte{byte(1 + round)}, 700), int64(700*(round%7*len(files)+i)))
				}
				changed.Done()
				changed.Wait()
				seen[i], failures[i] = sendAll(f)
				failures[i] = errors.Join(err, failures[i])
			})
		}
		done.Wait()
		want := string(must(os.ReadFile(c.path(2, "cut")))(c.t))
		for i, got := range seen {
			if (got != want || failures[i] != nil) && !stalled() {
				c.t.Errorf("round %d: file %d sends %d bytes, %v; want %d others", round, i, len(got), failures[i], len(want))
			}
		}
	}
}

// After a write, the kernel remembers that the file has no capabilities, although another mount may add some.
func (c *cluster) checkRemoteCapabilities() {
	if os.Geteuid() != 0 {
		testenv.Unavailable(c.t, "only root can set capabilities")
	}
	const name = "security.capability"
	f := c.openShared(firstClient, "program")
	must(f.WriteString("text"))(c.t)
	must(0, unix.Setxattr(c.path(1, "program"), name, []byte{0: 1, 3: 2, 5: 0x20, 19: 0}, 0))(c.t)
	must(0, f.Truncate(1))(c.t)
	if _, err := unix.Getxattr(c.path(1, "program"), name, nil); err != unix.ENODATA {
		c.t.Errorf("getxattr after the truncation gives %v, want ENODATA", err)
	}
}

// U19: the kernel serves sendfile(2) while its mount is being upgraded, so writers wait for the new process.
func (c *cluster) checkUpgradedReaders() {
	for n, kind := range map[int]string{leaseNodes: "node", firstClient: "client"} {
		writer := c.openShared(1, kind)
		reader := c.openShared(n, kind)
		reloaded := make(chan error, 1)
		go func() { reloaded <- exec.Command(binary, kind, "reload", "--data", c.All()[n-1].Config.Data).Run() }()
		for want := "x"; len(reloaded) == 0; want += "x" {
			began := time.Now()
			must(writer.WriteString("x"))(c.t)
			if time.Since(began) >= namespace.MaxPause {
				c.t.Logf("the upgrade of the %s takes too long for the promise", kind)
				break
			}
			if got := must(sendAll(reader))(c.t); got != want {
				c.t.Errorf("the %s sends %d bytes, want %d", kind, len(got), len(want))
				break
			}
		}
		must(0, <-reloaded)(c.t)
	}
}

// A reader that hangs delays a writer once, and reads the new bytes when it is back. Writers then wait for
// the reader again, also after several such outages.
func (c *cluster) checkHangingReader() {
	writer := c.openShared(firstClient, "log")
	reader := c.openShared(secondClient, "log")
	defer c.signal(secondClient, unix.SIGCONT)
	var want []byte
	write := func(text any) {
		must(fmt.Fprint(writer, text))(c.t)
		want = fmt.Append(want, text)
	}
	for outage := range 3 {
		write("start")
		if got := c.spliced(reader); !bytes.Equal(got, want) {
			c.t.Fatalf("after %d outages, splice gives %q, want %q", outage, got, want)
		}
		before := c.leases(firstClient).Revocations
		c.signal(secondClient, unix.SIGSTOP)
		for i := range 20 {
			write(i)
		}
		if revoked := c.leases(firstClient).Revocations - before; revoked != 1 {
			c.t.Errorf("the writer has waited %d times", revoked)
		}
		c.signal(secondClient, unix.SIGCONT)
		if got := must(preadAll(reader))(c.t); got != string(want) {
			c.t.Errorf("read %q, want %q", got, want)
		}
	}
}

// LE8: a snapshot has the writes that have returned on another mount, although the file was created outside of the
// snapshot's directory.
func (c *cluster) checkSnapshotsOfBufferedWrites() {
	for writer, taker := range map[int]int{firstClient: 1, 2: firstClient} {
		dir := fmt.Sprint("kept", writer)
		c.shell(`mkdir "$0" && touch "$0.log" && mv "$0.log" "$0/log"`, c.path(writer, dir))
		f := c.openShared(writer, dir+"/log")
		stalled := c.stallWatch()
		var want []byte
		for round := range 20 {
			for i := range 20 { // the mount holds such writes back, to merge them
				line := fmt.Appendln(nil, round, i)
				must(f.Write(line))(c.t)
				want = append(want, line...)
			}
			snapshot := c.path(taker, dir, "@snapshots", fmt.Sprint("s", round))
			must(0, os.Mkdir(snapshot, 0o755))(c.t)
			if got := must(os.ReadFile(snapshot + "/log"))(c.t); !bytes.Equal(got, want) && !stalled() {
				c.t.Errorf("%s has %d of %d bytes", snapshot, len(got), len(want))
			}
		}
	}
}

// LE11: a node is cut off with buffered writes to two files, and another node writes and syncs both files.
// The late write to the same bytes fails, and the one to other bytes takes effect.
func TestLateWrites(t *testing.T) {
	t.Parallel()
	const late = 3
	w := newNetwork(t, 3)
	c := startIn(t, w, func(*node.Config) {})
	writer := spawn(t, "calls")
	c.bufferAndCutOff(w, late, writer, "apart", "same") // in the other order, both writes would fail (OX3)
	c.shell(`cd "$0"
		printf new | dd of=same conv=notrunc,fsync
		printf new | dd of=apart conv=notrunc,fsync bs=3 seek=1`, c.path(1))
	w.plug(late)

	if got := writer.do(call{Op: "heldsync", Path: c.path(late, "same")}); got.Errno != unix.ESTALE {
		t.Errorf("the sync of the overtaken write gives %+v, want ESTALE", got)
	}
	writer.must(t, call{Op: "heldsync", Path: c.path(late, "apart")})
	for name, want := range map[string]string{"same": "new...", "apart": "oldnew"} {
		for _, read := range []call{{Op: "heldget", Path: c.path(late, name)}, {Op: "get", Path: c.path(1, name)}} {
			if got := writer.must(t, read).Data; got != want {
				t.Errorf("%s has %q, want %q", read.Path, got, want)
			}
		}
	}
}

// bufferAndCutOff creates files of six dots on node n, cuts the node off, and then writes "old" to each file.
// The node buffers only for the rest of its term, so a slow machine may need several attempts.
func (c *cluster) bufferAndCutOff(w *network, n int, writer *process, names ...string) {
	each := func(op, data string) <-chan reply {
		done := make(chan reply, 1)
		go func() {
			var last reply
			for i := 0; i < len(names) && last.ok(); i++ {
				last = writer.do(call{Op: op, Path: c.path(n, names[i]), Data: data})
			}
			done <- last
		}()
		return done
	}
	await(c.t, "create", each("create", ""))
	await(c.t, "open", each("hold", ""))
	for range 10 {
		await(c.t, "write", each("heldput", "......"))
		await(c.t, "sync", each("heldsync", ""))
		w.unplug(n)
		returned := each("heldput", "old")
		select {
		case got := <-returned:
			if !got.ok() {
				c.t.Fatalf("write: %+v", got)
			}
			return
		case <-time.After(namespace.LeaseTerm):
		}
		w.plug(n)
		await(c.t, "write", returned)
		c.awaitMembers(n, w.nodes)
	}
	c.t.Fatal("the node buffers no write")
}
