package reboot

import (
	"os"
	"path/filepath"

	"dfs/internal/fs/fsstore"
)

// Machine imitates a restart for each data directory that matches a pattern.
func Machine(pattern string) {
	journals, _ := filepath.Glob(filepath.Join(pattern, fsstore.JournalName)) // the pattern is valid
	for _, journal := range journals {
		os.Remove(journal)
	}
}

// Cluster is Machine for all nodes and clients of a cluster of dfs dev.
func Cluster(dir string) {
	Machine(filepath.Join(dir, "node*", "data")) // a wider pattern would wait for a mount whose process is stopped
	Machine(filepath.Join(dir, "clients", "*", "data"))
}
