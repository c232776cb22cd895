package faults

import (
	"path/filepath"
	"testing"
	"time"

	"dfs/tests/loopdisk"
	"dfs/tests/testenv"
)

// BS4: a node is upgraded, stopped and killed while its uploads hang in system calls that cannot be interrupted.
func TestBackupTargetHangs(t *testing.T) {
	testenv.NeedPrograms(t, "mkfs.ext4")
	target := filepath.Join(t.TempDir(), "nas")
	disk, err := loopdisk.New(target, 64<<20)
	if err != nil {
		testenv.Unavailable(t, "no loop device: %v", err)
	}
	t.Cleanup(func() { _ = disk.Close() })
	c := startWithClients(t, 1, 0)
	t.Cleanup(func() { _ = disk.Thaw() }) // it need not be frozen
	key := newBackupKey(t)
	c.command(1, 0, "backup", "init", target, "--recipient", key.recipient, "--interval", "100ms")
	for _, interrupt := range []func(){
		func() { c.command(1, 0, "node", "reload") },
		func() {
			c.stop(1)
			c.restart(1)
		},
		func() {
			c.kill(1)
			c.restart(1)
		},
	} {
		c.awaitBackup()
		if err := disk.Freeze(); err != nil {
			t.Fatal(err)
		}
		c.inMount(1, "echo before >>file; sync file")
		waitFor(t, "the backup to fall behind", func() bool { return c.backup().Age > time.Second/2 })
		interrupt()
		c.inMount(1, "echo after >>file; sync file")
		if err := disk.Thaw(); err != nil {
			t.Fatal(err)
		}
	}
	c.awaitBackup()
	c.command(1, 0, "backup", "verify", "--identity", key.file)
}
