package datadir

import (
	"bytes"
	"cmp"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"reflect"

	"golang.org/x/sys/unix"

	"dfs/internal/host/config"
	"dfs/internal/host/smallfile"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/linux/systemd"
)

// ConfigName is the configuration file that Init and Join write into the data directory.
const ConfigName = "node.toml"

// ReadConfig reads and parses a configuration file. It fails with errs.NotFound if there is none.
func ReadConfig(path string) (config.Config, error) {
	text, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return config.Config{}, hint.Add(errs.New(errs.NotFound, "configuration file %s does not exist", path),
			"dfs node --help   (shows a complete configuration)")
	}
	if errors.Is(err, unix.EISDIR) {
		return config.Config{}, hint.Add(errs.New(errs.Invalid, "%s is a directory, not a configuration file", path),
			"if it is a data directory: dfs node --data %s", hint.Quote(path))
	}
	if err != nil {
		return config.Config{}, WithDiskHint(errs.Wrap(errs.IO, err, "read the configuration"), filepath.Dir(path))
	}
	c, err := config.Parse(text)
	if err != nil {
		return config.Config{}, config.WithHint(errs.Wrap(errs.Invalid, err, "%s", path))
	}
	return c, nil
}

// LoadConfig returns the configuration of a node: the settings in file, changed by override. If
// file is "", it is ConfigName in the directory data, which need not exist if override supplies the
// settings. If that file is damaged, the hint of the error says what to write into it.
func LoadConfig(file, data string, override func(*config.Config)) (config.Config, error) {
	optional := file == ""
	if optional {
		file = filepath.Join(data, ConfigName)
	} else if data == "" && filepath.Base(file) == ConfigName {
		data = filepath.Dir(file)
	}
	var id Identity
	if data != "" {
		id, _ = ReadIdentity(data) // Run reports a damaged identity
	}
	c, err := ReadConfig(file)
	problem := "is incomplete"
	switch {
	case optional && errors.Is(err, errs.NotFound):
		problem = "is missing"
	case id.Authority != "" && errors.Is(err, errs.Invalid) && !errors.As(err, new(config.ValidationErrors)):
		return c, id.withSettingsHint(err, data)
	case err != nil:
		return c, err
	case reflect.ValueOf(c).IsZero():
		problem = "is empty"
	}
	empty := err == nil && reflect.ValueOf(c).IsZero()
	override(&c)
	truncated := id.Authority != "" && (c.Listen == "" || c.Data == "") // these follow cluster and id
	unusable := c.Data == "" || id.Node != 0 && id.Check(c.WithDefaults()) != nil
	if truncated || empty && unusable {
		return c, id.withSettingsHint(errs.New(errs.Invalid, "%s %s", file, problem), data)
	}
	return c, nil
}

// withSettingsHint adds the settings that Init or Join wrote, as far as the data directory has
// them.
func (id Identity) withSettingsHint(err error, data string) error {
	if id.Authority == "" {
		return config.WithHint(err)
	}
	c := config.Config{Cluster: id.Cluster, ID: id.Node, Data: data, Insecure: id.Insecure}.WithDefaults()
	if r, err := StoredRoster(data, id); err == nil {
		c.Listen = r.Address(id.Node)
	}
	c.Listen = cmp.Or(c.Listen, AddressOf(id.Nodes(), id.Node))
	text, encoding := minimalConfig(c).Encode()
	return hint.Add(errors.Join(err, encoding),
		"correct that file; it needs these settings, and mount and advertise if the node had them:\n%s",
		bytes.TrimSpace(text))
}

// minimalConfig returns the settings that Init and Join write to the configuration file.
func minimalConfig(c config.Config) config.Config {
	short := config.Config{
		Cluster: c.Cluster, ID: c.ID, Listen: c.Listen, Advertise: c.Advertise,
		Data: c.Data, Mount: c.Mount, Zone: c.Zone, Insecure: c.Insecure,
	}
	return short
}

// WriteConfig writes the configuration file of a new data directory.
func WriteConfig(c config.Config) error {
	text, err := minimalConfig(c).Encode()
	if err != nil {
		return err
	}
	text = append([]byte("# Start this node with: "+systemd.Local.Start(c.Data)+"\n"), text...)
	return smallfile.Replace(filepath.Join(c.Data, ConfigName), text)
}
