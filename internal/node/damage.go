package node

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"time"

	"dfs/internal/errs"
	"dfs/internal/hint"
	"dfs/internal/identity"
)

// A truncated TOML file is often still valid TOML. The checks in this file attribute such damage to
// the right file, before it surfaces as a mismatch between identity and configuration.

// verify fails if the identity is incomplete or contradicts the certificate in the directory.
func (id whose) verify(dir string) error {
	if id.Cluster == "" || !slices.Contains(id.Members, id.Node) || id.Shards < 1 ||
		id.Format > oldestFormat && id.Created.IsZero() {
		return damagedIdentity(dir, "is damaged")
	}
	if !exists(dir, keysName, nodeCrtName) {
		return nil
	}
	if id.Authority == "" || slices.ContainsFunc(id.nodes(), func(p identity.Peer) bool { return p.Addr == "" }) {
		return damagedIdentity(dir, "is damaged")
	}
	c, err := loadCredentials(dir, time.Now)
	if err != nil {
		return nil // reported when the node needs its keys
	}
	if c.Name.Node != id.Node || c.Name.Cluster != id.Cluster || c.Authority.Fingerprint().String() != id.Authority {
		return damagedIdentity(dir, "does not match the certificate in "+keysName)
	}
	return nil
}

// missingIdentity returns the error for a directory without an identity: errs.Corrupt if a node has
// run there, and otherwise errs.NotFound.
func missingIdentity(dir string) error {
	if exists(dir, segmentsName) && exists(dir, incarnationName) {
		return damagedIdentity(dir, "is missing")
	}
	err := errs.New(errs.NotFound, "%s is not a data directory of dfs", dir)
	if exists(dir, keysName, nodeKeyName) {
		return hint.Add(err, "dfs init or dfs join did not finish there: run that command again")
	}
	return hint.Add(err, "name one with --data: it has a file called %s", identityName)
}

func damagedIdentity(dir, problem string) error {
	err := errs.New(errs.Corrupt, "%s %s", filepath.Join(dir, identityName), problem)
	return adviseRestore(err, dir, "that file")
}

// adviseRestore says how to recover from the loss of the identity or the keys. It never suggests
// restoring the whole directory, which would roll back the node's votes.
func adviseRestore(err error, dir, what string) error {
	restore := fmt.Sprintf("restore %s from a backup of this node, and nothing else", what)
	r, unknown := storedRoster(dir, whose{})
	switch {
	case unknown == nil && len(r.all()) == 1:
		return hint.Add(err, "%s; keep the data directory: it holds the only copy of the files", restore)
	case exists(dir, keysName) || exists(dir, rosterName):
		id := "ID"
		if c, err := ReadConfig(filepath.Join(dir, ConfigName)); err == nil && c.ID != 0 {
			id = fmt.Sprint(c.ID)
		}
		return hint.Add(err, "on another node: dfs node replace %s, then join with a new directory   (or %s)", id, restore)
	}
	return hint.Add(err, "%s; or, if the other nodes serve, start this one with an empty data directory", restore)
}

// LoadConfig returns the configuration of a node: the settings in file, changed by override. If
// file is "", it is ConfigName in the directory data, which need not exist if override supplies the
// settings. If that file is damaged, the hint of the error says what to write into it.
func LoadConfig(file, data string, override func(*Config) error) (Config, error) {
	optional := file == ""
	if optional {
		file = filepath.Join(data, ConfigName)
	} else if data == "" && filepath.Base(file) == ConfigName {
		data = filepath.Dir(file)
	}
	var id whose
	if data != "" {
		id, _ = readIdentity(data) // Run reports a damaged identity
	}
	c, err := ReadConfig(file)
	problem := "is incomplete"
	switch {
	case optional && errors.Is(err, errs.NotFound):
		problem = "is missing"
	case id.Authority != "" && errors.Is(err, errs.Invalid) && !errors.As(err, new(Mistakes)):
		return c, id.adviseSettings(err, data)
	case err != nil:
		return c, err
	case reflect.ValueOf(c).IsZero():
		problem = "is empty"
	}
	empty := err == nil && reflect.ValueOf(c).IsZero()
	if err := override(&c); err != nil {
		return c, err
	}
	truncated := id.Authority != "" && (c.Listen == "" || c.Data == "") // these follow cluster and id
	unusable := c.Data == "" || id.Node != 0 && id.check(c.withDefaults()) != nil
	if truncated || empty && unusable {
		return c, id.adviseSettings(errs.New(errs.Invalid, "%s %s", file, problem), data)
	}
	return c, nil
}

// adviseSettings adds the settings that Init or Join wrote, as far as the data directory has them.
func (id whose) adviseSettings(err error, data string) error {
	if id.Authority == "" {
		return adviseConfig(err)
	}
	c := Config{Cluster: id.Cluster, ID: id.Node, Data: data, Insecure: id.Insecure}.withDefaults()
	if r, err := storedRoster(data, id); err == nil {
		c.Listen = r.address(id.Node)
	}
	c.Listen = cmp.Or(c.Listen, addressOf(id.nodes(), id.Node))
	text, encoding := forFile(c).Encode()
	return hint.Add(errors.Join(err, encoding),
		"correct that file; it needs these settings, and mount and advertise if the node had them:\n%s", bytes.TrimSpace(text))
}

// exists reports whether there is a file at the path.
func exists(path ...string) bool {
	_, err := os.Lstat(filepath.Join(path...))
	return err == nil
}
