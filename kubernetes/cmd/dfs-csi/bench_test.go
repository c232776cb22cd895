package main

import (
	"cmp"
	"crypto/rand"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"dfs/internal/cli/devcluster"
	"dfs/tests/testenv"
)

// These benchmarks compare the driver with plain client mounts, in one run:
//
//	go -C kubernetes test ./cmd/dfs-csi -run '^$' -bench . -benchtime 3x -args -baseline=PATH -driver=PATH

var (
	baseline = flag.String("baseline", "", "the dfs binary of the client mounts to compare with (default: this version)")
	built    = flag.String("driver", "", "the dfs-csi binary (default: the test binary, which is larger)")
)

// clientMounts starts a second cluster of three nodes, and returns the mount points of its clients.
func (w *world) clientMounts(count int) (mounts []string) {
	dir := w.path("baseline")
	w.must(os.Mkdir(dir, 0o755))
	c, err := devcluster.Deploy(w.Context(), cmp.Or(*baseline, dfsBinary), dir, devcluster.Options{Nodes: 3})
	w.must(err)
	w.Cleanup(func() { w.must(errorOf(c.Stop(c.All())), c.Close()) })
	for i := range count {
		w.must(c.DeployClient(w.Context()))
		mounts = append(mounts, c.Clients[i].Config.Mount)
	}
	return mounts
}

// fill writes files of random bytes.
func (w *world) fill(dir string, files, size int) {
	data := make([]byte, size)
	for i := range files {
		rand.Read(data)
		w.write(filepath.Join(dir, fmt.Sprint(i/100), fmt.Sprint(i)), string(data))
	}
	w.must(exec.Command("sync", dir).Run())
}

// BenchmarkClone copies 1 GiB in 1,000 files: as a clone, and with cp -a from one client mount to another.
func BenchmarkClone(b *testing.B) {
	const files, size = 1000, 1 << 30
	w := newWorld(b, 3)
	mounts := w.clientMounts(2)
	req := claim("source", nil)
	req.CapacityRange.RequiredBytes = 2 * size
	source := w.create(req)
	w.fill(w.node.mount(source), files, size/files)
	w.fill(mounts[0]+"/source", files, size/files)
	timed := func(fn func()) time.Duration {
		w.must(exec.Command("sync").Run())
		time.Sleep(2 * time.Second) // the other side's background work
		began := time.Now()
		fn()
		return time.Since(began)
	}
	var cloning, copying []time.Duration
	for b.Loop() {
		req.Name, req.VolumeContentSource = fmt.Sprint("copy-", len(cloning)), fromVolume(source)
		cloning = append(cloning, timed(func() { w.create(req) }))
		copying = append(copying, timed(func() {
			w.must(exec.Command("cp", "-a", mounts[0]+"/source", filepath.Join(mounts[1], req.Name)).Run())
		}))
	}
	b.Log("clones:", cloning, "cp -a:", copying)
	median := func(all []time.Duration) float64 { return slices.Sorted(slices.Values(all))[len(all)/2].Seconds() }
	b.ReportMetric(median(copying)/median(cloning), "times-as-fast")
}

// BenchmarkSync overwrites 4 KiB and syncs it, in a volume and on a client mount of the same cluster. They take
// turns of 50 calls, so that a disk whose speed drifts treats both alike.
func BenchmarkSync(b *testing.B) {
	const blocks, size = 2048, 4096
	w := newWorld(b, 3)
	w.must(w.cluster.DeployClient(b.Context()))
	var files [2]*os.File
	for i, dir := range []string{w.node.mount(w.create(claim("volume", nil))), w.cluster.Clients[0].Config.Mount} {
		w.fill(dir, 1, blocks*size)
		f, err := os.OpenFile(dir+"/0/0", os.O_WRONLY, 0)
		w.must(err)
		defer f.Close()
		files[i] = f
	}
	var took [2]time.Duration
	block, random := make([]byte, size), testenv.Rand(b)
	for b.Loop() {
		for turn := range 100 {
			f, began := files[turn%2], time.Now()
			for range 50 {
				w.must(errorOf(f.WriteAt(block, random.Int64N(blocks)*size)), f.Sync())
			}
			took[turn%2] += time.Since(began)
		}
	}
	b.ReportMetric(took[1].Seconds()/took[0].Seconds(), "speed-ratio")
}

// BenchmarkMemory compares the node plugin and its helpers, for 30 volumes, with the processes of 30 client mounts.
// Each has written and read 200 files.
func BenchmarkMemory(b *testing.B) {
	const count = 30
	w := newWorld(b, 3)
	mounts := w.clientMounts(count)
	for i := range count {
		mounts[i] = filepath.Join(mounts[i], fmt.Sprint(i))
		mounts = append(mounts, w.node.mount(w.create(claim(fmt.Sprint("volume-", i), nil))))
	}
	for b.Loop() {
		for _, dir := range mounts {
			w.fill(dir, 200, 16<<10)
			w.must(exec.Command("sh", "-c", `cat "$0"/*/*`, dir).Run())
		}
	}
	for _, field := range []string{"Rss", "Pss"} { // Pss counts shared pages once
		driver := memoryOf(field, w.node.state())
		clients := memoryOf(field, w.path("baseline", "clients"))
		b.Logf("%s: the driver has %d MiB, and the clients %d MiB", field, driver>>20, clients>>20)
		b.ReportMetric(float64(driver)/float64(clients), field+"-ratio")
	}
}

// memoryOf adds up a field of smaps_rollup, in bytes, for the processes that name dir and for their helpers.
func memoryOf(field, dir string) (total int64) {
	read := func(pid int, name string) string {
		text, _ := os.ReadFile(fmt.Sprintf("/proc/%d/%s", pid, name))
		return string(text)
	}
	entries, _ := os.ReadDir("/proc")
	for _, e := range entries {
		var pid int
		if _, err := fmt.Sscan(e.Name(), &pid); err != nil {
			continue
		}
		// A keeper has it in its environment, and a watchdog only in its parent.
		if strings.Contains(read(pid, "cmdline")+read(pid, "environ")+read(parentOf(pid), "cmdline"), dir) {
			var kib int64
			_, rest, _ := strings.Cut(read(pid, "smaps_rollup"), "\n"+field+":")
			_, _ = fmt.Sscan(rest, &kib)
			total += kib << 10
		}
	}
	return total
}
