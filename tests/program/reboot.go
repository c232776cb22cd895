package program

import (
	"os"
	"path/filepath"

	"dfs/internal/fs/fsstore"
)

// Reboot makes the end of a mount's process count as a restart of its machine, as far as lost calls are concerned. It
// does so for each data directory that matches a pattern.
//
// A test that kills a node to imitate the crash of a machine outlives that machine, which no real program does. The next
// mount would take the test for a job that has lost calls, and give it an error.
func Reboot(pattern string) {
	journals, _ := filepath.Glob(filepath.Join(pattern, fsstore.JournalName)) // the pattern is valid
	for _, journal := range journals {
		os.Remove(journal)
	}
}

// RebootCluster is Reboot for all nodes and clients of a cluster of dfs dev.
func RebootCluster(dir string) {
	Reboot(filepath.Join(dir, "*", "data"))
	Reboot(filepath.Join(dir, "clients", "*", "data"))
}
