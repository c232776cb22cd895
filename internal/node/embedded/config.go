package embedded

import (
	"cmp"
	"context"
	"log/slog"
	"net"
	"strings"

	"dfs/internal/host/config"
	"dfs/internal/identity"
	"dfs/internal/leaf/errs"
	"dfs/internal/node/datadir"
	"dfs/internal/node/membership"
)

// Config has the fields of replicated.Config, which documents them.
type Config struct {
	Dir       string
	Listen    string
	Advertise string
	Token     string
	Create    bool
	Peers     []string
	Secret    string
	Cluster   string
	Replicas  int
	Zone      string
	Fabric    string
	Metrics   string
	Logger    *slog.Logger
}

// list returns the list of c.Peers, or nil if there are none.
func (c *Config) list() (*membership.List, error) {
	switch {
	case len(c.Peers) == 0 && c.Secret == "":
		return nil, nil
	case c.Create || c.Listen == "":
		return nil, errs.New(errs.Invalid, "Config.Peers needs Config.Listen, and excludes Config.Create")
	}
	list, err := membership.NewList(c.Peers, c.Secret)
	if err == nil {
		err = list.Check(config.Config{Listen: c.Listen, Advertise: c.Advertise})
	}
	if err != nil {
		return nil, errs.Wrap(errs.Invalid, err, "Config.Peers and Config.Secret")
	}
	return list, nil
}

// prepare returns the node's configuration, after creating or joining a cluster if c.Dir has no node
// yet. It reports whether the node then needs others that may not be running.
func (c *Config) prepare(ctx context.Context, list *membership.List) (_ config.Config, restart bool, err error) {
	id, _ := datadir.ReadIdentity(c.Dir)                                 // load reports the error
	exists := datadir.IsDataDir(c.Dir) && !(c.Create && id.Standalone()) // Init continues a standalone node
	switch {
	case c.Dir == "":
		return config.Config{}, false, errs.New(errs.Invalid, "Config.Dir is empty: name a directory for the node's data")
	case c.Create && (c.Token != "" || c.Listen == ""):
		return config.Config{}, false, errs.New(errs.Invalid, "Config.Create needs Config.Listen, and excludes Config.Token")
	case exists && c.Create: // or the program would found another once the directory is lost
		return config.Config{}, false, errs.New(errs.Invalid,
			"%s has a node already: set Config.Create only for the first start of a cluster", c.Dir)
	case exists:
		return c.load()
	case c.Listen != "" && c.Token == "" && !c.Create && list == nil:
		return config.Config{}, false, errs.New(errs.Invalid, "there is no node in %s: if its disk is not mounted, "+
			"mount it; to join a cluster, set Config.Token; to found a new one, set Config.Create", c.Dir)
	case c.Token != "" && c.Listen == "":
		return config.Config{}, false, errs.New(errs.Invalid,
			"Config.Token needs Config.Listen, the host:port at which the other nodes reach this one")
	}
	fresh := config.Config{Cluster: c.Cluster, Replicas: c.Replicas}
	c.override(&fresh)
	if c.Listen == "" {
		return fresh, false, nil
	}
	if fresh.Listen, err = choosePort(c.Listen); err != nil {
		return fresh, false, err
	}
	if err := fresh.Validate(); err != nil {
		return fresh, false, err
	}
	if err := config.CheckDialable(fresh.WithDefaults().Advertised()); err != nil {
		return fresh, false, errs.New(errs.Invalid,
			"Config.Listen: %v; set Config.Advertise to the host:port at which other nodes reach this one", err)
	}
	var created *membership.Created
	switch {
	case c.Token != "":
		created, err = membership.Join(ctx, c.Token, fresh)
	case list != nil:
		created, err = list.Enter(ctx, fresh, cmp.Or(c.Logger, slog.New(slog.DiscardHandler)))
	default:
		created, err = membership.Init(fresh)
	}
	if err != nil {
		return fresh, false, err
	}
	return created.Config, false, nil
}

// load is prepare for a directory that has a node.
func (c *Config) load() (_ config.Config, restart bool, _ error) {
	id, err := datadir.ReadIdentity(c.Dir)
	if err != nil {
		return config.Config{}, false, err
	}
	if err := c.check(&id); err != nil {
		return config.Config{}, false, err
	}
	stored, err := datadir.LoadConfig("", c.Dir, func(stored *config.Config) {
		stored.Cluster = cmp.Or(stored.Cluster, id.Cluster)
		stored.ID = cmp.Or(stored.ID, id.Node)
		c.override(stored)
	})
	return stored, stored.Listen != "", err
}

// check fails if c asks for another cluster than the one that the directory belongs to.
func (c *Config) check(id *datadir.Identity) error {
	if id.Standalone() && (c.Listen != "" || c.Token != "") {
		return errs.New(errs.Invalid, "the node in %s was created without Config.Listen, and cannot join "+
			"a cluster; to make it the first node of one, set Config.Create once", c.Dir)
	}
	if c.Token == "" && c.Cluster != "" && c.Cluster != id.Cluster {
		return errs.New(errs.Invalid, "%s belongs to the cluster %q, and Config.Cluster is %q", c.Dir, id.Cluster, c.Cluster)
	}
	if c.Token == "" {
		return nil
	}
	token, err := identity.ParseToken(c.Token)
	if err == nil && token.Authority.String() != id.Authority {
		err = errs.New(errs.Invalid, "%s belongs to another cluster than Config.Token: choose a new directory", c.Dir)
	}
	return err
}

// override copies the settings that may change from one start to the next.
func (c *Config) override(to *config.Config) {
	to.Data = c.Dir
	to.Mount = ""
	to.Listen = cmp.Or(keepPort(c.Listen, to.Listen), to.Listen)
	to.Advertise = cmp.Or(c.Advertise, to.Advertise)
	to.Zone = cmp.Or(c.Zone, to.Zone)
	to.Fabric = cmp.Or(c.Fabric, to.Fabric)
	to.Metrics = cmp.Or(c.Metrics, to.Metrics)
}

// choosePort replaces the port 0 in an address with a free one.
func choosePort(address string) (string, error) {
	if !strings.HasSuffix(address, ":0") {
		return address, nil
	}
	probe, err := net.Listen("tcp", address)
	if err != nil {
		return "", errs.Wrap(errs.Invalid, err, "Config.Listen")
	}
	return keepPort(address, probe.Addr().String()), probe.Close()
}

// keepPort replaces the port 0 in an address with the port of chosen, if that has one.
func keepPort(address, chosen string) string {
	host, anyPort := strings.CutSuffix(address, ":0")
	if _, port, err := net.SplitHostPort(chosen); anyPort && err == nil {
		return host + ":" + port
	}
	return address
}
