package verbs

import (
	"encoding/hex"
	"fmt"
	"io/fs"
	"net"
	"slices"
	"strings"
)

// port is one address of a port of an adapter.
type port struct {
	device   string
	number   int
	gidIndex int
	gid      [16]byte
	ordered  bool // see device
	iwarp    bool // its gid says nothing then
}

// choose takes, of the adapters found, the one configured, else one that has the address that the node
// listens on, else the first that fits. It reads what the kernel says of them below sys and proc.
func choose(found []string, c Config, root fs.FS) (port, error) {
	if c.Device != "" && !slices.Contains(found, c.Device) {
		return port{}, fmt.Errorf("there is no adapter %s; there is: %s", c.Device, strings.Join(append(found, "none")[:max(1, len(found))], ", "))
	}
	mine := c.Advertised
	if c.TCP.Listener != nil {
		if a, ok := c.TCP.Listener.Addr().(*net.TCPAddr); ok && !a.IP.IsUnspecified() {
			mine = a.IP.To16()
		}
	}
	var best *port
	reason := "this machine has no RDMA adapter"
	for _, name := range found {
		if c.Device != "" && name != c.Device {
			continue
		}
		for _, p := range addresses(name, root) {
			p.ordered = ordered(p, root)
			if best == nil || mine != nil && net.IP(p.gid[:]).Equal(mine) {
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

// ordered reports whether the adapter stores words as device wants it. A card stores a cache line at once. Software copies strings of
// bytes, perhaps in parts. And iWARP promises an order only to who waits for a SEND behind the writes (RFC 5040, 5.5):
// segments may be placed as they come.
func ordered(p port, root fs.FS) bool {
	_, err := fs.Stat(root, "sys/class/infiniband/"+p.device+"/device")
	return err == nil && !p.iwarp
}

// addresses returns the addresses of an adapter's first port, for which queue pairs are made, if it is active. The best comes first:
// IPv4 before others, link-local ones last.
func addresses(name string, root fs.FS) (all []port) {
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
	// The table may have a thousand places. The kernel takes the first that is free, so behind many of them there is nothing.
	for i, free := 0, 0; free < 64; i++ {
		gid, ok := parseGID(read(fmt.Sprintf("ports/1/gids/%d", i)))
		if !ok {
			free++
			continue
		}
		free = 0
		kind := read(fmt.Sprintf("ports/1/gid_attrs/types/%d", i))
		if kind == "" || ethernet && strings.Contains(kind, "RoCE v1") { // of InfiniBand the kernel says "IB/RoCE v1"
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

// parseGID reads a gid as the kernel prints it.
func parseGID(s string) (gid [16]byte, ok bool) {
	b, err := hex.DecodeString(strings.ReplaceAll(strings.TrimSpace(s), ":", ""))
	if err != nil || len(b) != 16 || [16]byte(b) == gid {
		return gid, false
	}
	return [16]byte(b), true
}
