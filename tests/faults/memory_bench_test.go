package faults

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"dfs/internal/api/control"
	"dfs/internal/cli/devcluster"
)

// BenchmarkClientMemory reports the peak resident memory of a client that creates a million files and then lists
// them with their attributes. It takes about ten minutes, so run it with -benchtime 1x -timeout 1h.
func BenchmarkClientMemory(b *testing.B) {
	const dirs, files, client = 1000, 1000, 2
	dev := must(devcluster.Create(b.TempDir()+"/cluster", devcluster.Options{Nodes: 1}))(b)
	must(0, dev.AddClients(1))(b)
	c := &cluster{t: b, Cluster: dev, program: binary}
	c.registerCleanup()
	c.restart(1, client)
	for d := range dirs {
		c.shell(`mkdir "$0"; cd "$0"; touch $(seq "$1")`, c.path(client, fmt.Sprint(d)), fmt.Sprint(files))
	}
	for d := range dirs {
		c.shell(`test "$(find "$0" -type f -size 0 | wc -l)" = "$1"`, c.path(client, fmt.Sprint(d)), fmt.Sprint(files))
	}
	pid := must(control.Holder(c.All()[client-1].Config.Data))(b)
	_, peak, _ := strings.Cut(string(must(os.ReadFile(fmt.Sprintf("/proc/%d/status", pid)))(b)), "VmHWM:")
	var kib float64
	must(fmt.Sscan(peak, &kib))(b)
	b.ReportMetric(kib/1024, "peak-MiB")
}
