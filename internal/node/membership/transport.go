package membership

import (
	"net"

	"dfs/internal/fabric/tcp"
	"dfs/internal/fabric/verbs"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
)

// newFabric creates a fabric that uses RDMA where the configuration and both ends allow it, and TCP
// otherwise. RDMA is not encrypted, so an encrypted cluster uses it only if explicitly configured
// to.
func (m *Manager) newFabric(cfg tcp.Config) (Network, error) {
	c := verbs.Config{TCP: cfg, Mode: verbs.Mode(m.cfg.Fabric), Device: m.cfg.Device}
	if c.Mode == verbs.Auto && cfg.Identify != nil {
		c.Mode = verbs.Off
		c.OffReason = `links are encrypted and RDMA is not (fabric = "verbs" allows it)`
	}
	if c.Mode != verbs.Off && m.cfg.Advertise != "" {
		if a, err := net.ResolveTCPAddr("tcp", m.cfg.Advertise); err == nil { // only a preference
			c.Advertised = a.IP
		}
	}
	f, err := verbs.New(c)
	if err != nil && c.Mode == verbs.Required {
		return nil, withFabricHint(errs.Wrap(errs.NotSupported, err, `fabric = "verbs"`))
	}
	if err != nil {
		return nil, err
	}
	device, why := f.Available()
	m.log.Info("links", "fabric", m.cfg.Fabric, "adapter", device, "reason", why)
	return f, nil
}

// withFabricHint lists the prerequisites of RDMA.
func withFabricHint(err error) error {
	return hint.Add(err,
		"apt-get install libibverbs1 ibverbs-providers, look for adapters with ibv_devices, or use fabric = \"auto\"")
}
