package systemd

import (
	"cmp"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"dfs/internal/leaf/hint"
)

// DefaultData is the data directory of dfs.service, unless /etc/default/dfs sets DFS_DATA.
const DefaultData = "/var/lib/dfs"

// A Machine is the root directory of a machine.
type Machine string

// Local is the machine on which the process runs.
const Local Machine = "/"

func (m Machine) has(path string) bool {
	_, err := os.Stat(filepath.Join(string(m), path))
	return err == nil
}

// Data returns the data directory of dfs.service.
func (m Machine) Data() (data string) {
	text, _ := os.ReadFile(filepath.Join(string(m), "etc/default/dfs")) // it is optional
	for line := range strings.Lines(string(text)) {
		if value, ok := strings.CutPrefix(strings.TrimSpace(line), "DFS_DATA="); ok {
			data = strings.Trim(value, `"'`)
		}
	}
	return filepath.Clean(cmp.Or(data, DefaultData))
}

// Manages reports whether systemd is running, and has a service for the node in data.
func (m Machine) Manages(data string) bool {
	units := []string{
		"etc/systemd/system/dfs.service", "lib/systemd/system/dfs.service", "usr/lib/systemd/system/dfs.service",
	}
	if !m.has("run/systemd/system") || !slices.ContainsFunc(units, m.has) {
		return false
	}
	path, _ := filepath.Abs(data)
	own, err1 := os.Stat(path)
	service, err2 := os.Stat(m.Data())
	return path == m.Data() || err1 == nil && err2 == nil && os.SameFile(own, service)
}

// Choose returns managed if systemd runs the node in data, and otherwise manual.
func (m Machine) Choose(data, managed, manual string) string {
	if m.Manages(data) {
		return managed
	}
	return manual
}

// Start returns the command that starts the node in data.
func (m Machine) Start(data string) string {
	return m.Choose(data, "systemctl start dfs", "dfs node --data "+hint.Quote(data))
}

// Enable is Start for a new node, which should also start after a reboot.
func (m Machine) Enable(data string) string {
	return m.Choose(data, "systemctl enable --now dfs", m.Start(data))
}
