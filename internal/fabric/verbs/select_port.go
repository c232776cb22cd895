package verbs

import (
	"encoding/hex"
	"fmt"
	"io/fs"
	"net"
	"slices"
	"strings"
)

// port identifies an adapter port and one of its addresses (GIDs).
type port struct {
	device   string
	number   int
	gidIndex int
	gid      [16]byte
	ordered  bool // see device.ordered
	iwarp    bool // the adapter uses iWARP, so sysfs has no meaningful GID
}

// selectPort picks a port among the adapters in found. It uses the configured adapter if there is
// one, and prefers the port with the node's address, then the first usable port. It reads adapter
// attributes from sys/class/infiniband under root.
func selectPort(found []string, c Config, root fs.FS) (port, error) {
	if c.Device != "" && !slices.Contains(found, c.Device) {
		return port{}, fmt.Errorf("adapter %s not found; available: %s",
			c.Device, strings.Join(append(found, "none")[:max(1, len(found))], ", "))
	}
	nodeIP := c.Advertised
	if c.TCP.Listener != nil {
		if a, ok := c.TCP.Listener.Addr().(*net.TCPAddr); ok && !a.IP.IsUnspecified() {
			nodeIP = a.IP.To16()
		}
	}
	var best *port
	reason := "this machine has no RDMA adapter"
	for _, name := range found {
		if c.Device != "" && name != c.Device {
			continue
		}
		for _, p := range portAddresses(name, root) {
			p.ordered = storesInOrder(p, root)
			if best == nil || nodeIP != nil && net.IP(p.gid[:]).Equal(nodeIP) {
				best = &p
			}
		}
		if best == nil {
			reason = fmt.Sprintf("adapter %s has no active port with an address", name)
		}
	}
	if best == nil {
		return port{}, fmt.Errorf("%s", reason)
	}
	return *best, nil
}

// storesInOrder reports whether p's adapter meets the requirements of device.ordered. Hardware
// stores a cache line at once, but a software adapter copies bytes and may tear words. iWARP may
// place segments in arrival order, and guarantees ordering only to a receiver that waits for a SEND
// after the writes (RFC 5040, section 5.5).
func storesInOrder(p port, root fs.FS) bool {
	_, err := fs.Stat(root, "sys/class/infiniband/"+p.device+"/device")
	return err == nil && !p.iwarp
}

// portAddresses returns the addresses of an adapter's first port, the only one used, or nil if it
// is inactive. They are sorted by preference: IPv4 first, link-local last.
func portAddresses(name string, root fs.FS) (all []port) {
	read := func(file string) string {
		b, _ := fs.ReadFile(root, "sys/class/infiniband/"+name+"/"+file)
		return string(b)
	}
	if !strings.Contains(read("ports/1/state"), "ACTIVE") {
		return nil
	}
	if strings.Contains(read("node_type"), "RNIC") {
		return []port{{device: name, number: 1, iwarp: true}}
	}
	ethernet := !strings.Contains(read("ports/1/link_layer"), "InfiniBand")
	// The GID table may have a thousand entries. The kernel fills the first free one, so stop after
	// a long run of free entries.
	for i, free := 0, 0; free < 64; i++ {
		gid, ok := parseGID(read(fmt.Sprintf("ports/1/gids/%d", i)))
		if !ok {
			free++
			continue
		}
		free = 0
		kind := read(fmt.Sprintf("ports/1/gid_attrs/types/%d", i))
		if kind == "" || ethernet && strings.Contains(kind, "RoCE v1") { // InfiniBand GIDs have the type "IB/RoCE v1"
			continue
		}
		all = append(all, port{device: name, number: 1, gidIndex: i, gid: gid})
	}
	rank := func(p port) int {
		if ip := net.IP(p.gid[:]); ip.To4() != nil {
			return 0
		} else if !ip.IsLinkLocalUnicast() {
			return 1
		}
		return 2
	}
	slices.SortStableFunc(all, func(a, b port) int { return rank(a)*1000 + a.gidIndex - rank(b)*1000 - b.gidIndex })
	return all
}

// parseGID parses a GID in sysfs format. ok is false if it is malformed or zero.
func parseGID(s string) (gid [16]byte, ok bool) {
	b, err := hex.DecodeString(strings.ReplaceAll(strings.TrimSpace(s), ":", ""))
	if err != nil || len(b) != 16 || [16]byte(b) == gid {
		return gid, false
	}
	return [16]byte(b), true
}
