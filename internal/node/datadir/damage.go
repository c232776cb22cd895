package datadir

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/identity"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
)

// A truncated TOML file is often still valid TOML. The checks in this file attribute such damage to
// the right file, before it surfaces as a mismatch between identity and configuration.

// verify fails if the identity is incomplete or contradicts the certificate in the directory.
func (id Identity) verify(dir string) error {
	if id.Cluster == "" || !slices.Contains(id.Members, id.Node) || id.Shards < 1 || id.Created.IsZero() {
		return damagedIdentity(dir, "is damaged")
	}
	// A standalone node has a certificate only if dfs init was interrupted there, and ignores it.
	if id.Standalone() || !exists(dir, keysName, nodeCrtName) {
		return nil
	}
	if slices.ContainsFunc(id.Nodes(), func(p identity.Peer) bool { return p.Addr == "" }) {
		return damagedIdentity(dir, "is damaged")
	}
	c, err := LoadCredentials(dir, time.Now)
	if err != nil {
		return nil // reported when the node needs its keys
	}
	if c.Name.Node != id.Node || c.Name.Cluster != id.Cluster || c.Authority().Origin() != id.Authority {
		return damagedIdentity(dir, "does not match the certificate in "+keysName)
	}
	return nil
}

// missingIdentity returns the error for a directory without an identity: errs.Corrupt if a node has
// run there, that of control.CheckUnlocked, and otherwise errs.NotFound.
func missingIdentity(dir string) error {
	if err := control.CheckUnlocked(dir); err != nil {
		return err
	}
	if exists(dir, segmentsName) && exists(dir, replicaStateName) {
		return damagedIdentity(dir, "is missing")
	}
	if m := readManifest(dir); m != nil {
		err := errs.New(errs.NotFound, "%s is not a data directory, but part of a disk of %v", dir, m.Owner)
		return recoverHint(err, m.Owner, filepath.Dir(filepath.Clean(dir)))
	}
	err := errs.New(errs.NotFound, "%s is not a data directory of dfs", dir)
	if exists(dir, keysName, nodeKeyName) {
		return hint.Add(err, "dfs init or dfs join did not finish there: run that command again")
	}
	return hint.Add(err, "name one with --data: it has a file called %s", identityName)
}

func damagedIdentity(dir, problem string) error {
	err := errs.New(errs.Corrupt, "%s %s", filepath.Join(dir, identityName), problem)
	return withRestoreHint(err, dir, "that file")
}

// withRestoreHint says how to recover from the loss of the identity or the keys. It never suggests
// restoring the whole directory, which would roll back the node's votes.
func withRestoreHint(err error, dir, what string) error {
	restore := fmt.Sprintf("restore %s from a backup of this node, and nothing else", what)
	r, unknown := StoredRoster(dir, Identity{})
	standalone := !exists(dir, keysName) && (unknown != nil || len(r.All()) == 0)
	if standalone || unknown == nil && len(r.All()) == 1 {
		return hint.Add(err, "%s; keep the data directory: it holds the only copy of the files", restore)
	}
	id := "ID"
	if c, err := ReadConfig(filepath.Join(dir, ConfigName)); err == nil && c.ID != 0 {
		id = fmt.Sprint(c.ID)
	}
	return hint.Add(err, "on another node: dfs node replace %s, then join with a new directory   (or %s)", id, restore)
}

// exists reports whether there is a file at the path.
func exists(path ...string) bool {
	_, err := os.Lstat(filepath.Join(path...))
	return err == nil
}

// CheckInitialized fails if dir has a node key but no identity, as after an interrupted init or
// join.
func CheckInitialized(dir string) error {
	if !exists(dir, identityName) && exists(dir, keysName, nodeKeyName) {
		return missingIdentity(dir)
	}
	return nil
}

// damaged is the error for a small file that fails its checksum.
func damaged(path string) error {
	return errs.New(errs.Corrupt, "%s is damaged", path)
}
