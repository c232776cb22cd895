package faults

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"dfs/internal/cli/devcluster"
	"dfs/internal/node/membership"
	"dfs/tests/testenv"
)

// The commands in "Encryption at rest" leave no text of a file, no name and no key on the disk. A node does
// not start while its directory is locked, and has its files once that is unlocked.
func TestEncryptionAtRest(t *testing.T) {
	testenv.NeedPrograms(t, "fscrypt", "mkfs.ext4", "tune2fs")
	if os.Geteuid() != 0 {
		testenv.Unavailable(t, "loop devices need root")
	}
	dir := t.TempDir()
	image, disk, system := filepath.Join(dir, "image"), filepath.Join(dir, "disk"), filepath.Join(dir, "system")
	t.Cleanup(func() { _, _ = tryShell(`umount -l $0 $1`, disk, system) })
	shell(t, `mkdir $1 $2; truncate -s 2G $0; mkfs.ext4 -q -b 4096 $0; mkfs.ext4 -q $2.image 8M; mount $2.image $2`,
		image, disk, system)

	_, text, _ := strings.Cut(string(must(os.ReadFile("../../docs/deployment.md"))(t)), "# Encryption at rest\n")
	text, _, _ = strings.Cut(text, "\n#")
	// mount(8) sets up a loop device for the image, and frees it with the mount.
	here := strings.NewReplacer("/dev/sdb1", image, "/srv/disk", disk, "/etc", system)
	var recipe []string
	for line := range strings.Lines(text) {
		if command, ok := strings.CutPrefix(line, "    machine1# "); ok && !strings.HasPrefix(command, "apt ") {
			recipe = append(recipe, here.Replace(command))
		}
	}
	run := func(commands ...string) { // without touching the configuration of this machine
		shell(t, "export FSCRYPT_CONF=$0/fscrypt.conf FSCRYPT_ROOT_MNT=$0\n"+strings.Join(commands, ""), system)
	}
	run(recipe[:len(recipe)-1]...)

	c := &secure{dir: filepath.Join(dir, "cluster"), settings: noSettings}
	config := c.config(t)
	config.Data = filepath.Join(disk, "dfs")
	made := must(membership.Init(config))(t)
	n := &devcluster.Node{N: 1, Dir: filepath.Join(c.dir, "node1"), Config: made.Config}
	shell(t, `mkdir -p $0; cp $1/node.toml $2`, n.Dir, config.Data, n.ConfigPath())
	c.cluster = &cluster{t: t, Cluster: must(devcluster.Open(c.dir))(t), program: binary}
	c.registerCleanup()
	c.restart(1)
	const name, contents, visible = "a-secret-name", "the secret contents", "this text is not encrypted"
	c.shell(`yes "$1" | head -n 50000 >$0; sync $0; echo "$2" >$3/beside`, c.path(1, name), contents, visible, disk)
	c.rotate(1)
	c.stop(1)
	shell(t, `grep -rqaF "$1" $0; grep -rqaF "$2" $0; umount $3`, config.Data, name, contents, disk) // as at a reboot

	found := shell(t, `tar -cS -C $0 image | grep -aoF -e "$1" -e "$2" -e "$3" -e "PRIVATE KEY" | sort -u`,
		dir, name, contents, visible)
	if found != visible+"\n" {
		t.Errorf("the disk shows %q, want only the file beside the data directory", found)
	}

	shell(t, `mount $0 $1`, image, disk)
	for _, args := range [][]string{
		{"node", "--data", config.Data},
		{"node", "--config", n.ConfigPath()},
		{"status", "--data", config.Data},
		{"check", "--data", config.Data},
		{"init", "--data", filepath.Join(config.Data, "below"), "--listen", config.Listen},
		{"mount", config.Data, config.Mount},
	} {
		out, err := exec.Command(binary, args...).CombinedOutput()
		if err == nil || !regexp.MustCompile(`(?s)is encrypted and locked.*fscrypt unlock`).Match(out) {
			t.Errorf("dfs %s while the directory is locked: %v\n%s", args, err, out)
		}
	}
	run(recipe[len(recipe)-1])
	c.restart(1)
	if got := c.readFile(1, name); got != strings.Repeat(contents+"\n", 50000) {
		t.Errorf("after the restart, the file has %d bytes", len(got))
	}
}
