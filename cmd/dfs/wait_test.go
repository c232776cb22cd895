package main

import (
	"path/filepath"
	"testing"
)

// A container sees the name of its mount's data directory, but not the directory.
func TestWaitingInContainer(t *testing.T) {
	why, next := whyWaiting(t.Context(), filepath.Join(t.TempDir(), "of-the-host"))
	if why != "the filesystem does not answer" || next != "dfs status" {
		t.Errorf("the reason is %q, and the hint %q", why, next)
	}
}
