package verbs

import (
	"bytes"
	"encoding/binary"
	"net"
	"testing"
	"testing/fstest"

	"dfs/internal/fabric"
	"dfs/internal/fabric/tcp"
	"dfs/internal/leaf/ids"
)

// idleTCPConfig returns a TCP configuration for a node that is never started.
func idleTCPConfig(t *testing.T) tcp.Config {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = l.Close() })
	return tcp.Config{Self: 1, Listener: l, Peers: map[ids.NodeID]string{2: "127.0.0.1:1"}}
}

// Q6: any input is either rejected or decodes to a setup message that survives a round trip.
func FuzzSetupMsg(f *testing.F) {
	f.Add(setupMsg{
		kind: setupOffer, ok: true, end: endpoint{number: 17, mtu: 3, gid: [16]byte{1}}, receives: 64, portion: 4096,
	}.encode())
	f.Add(setupMsg{kind: setupResult, reason: "no"}.encode())
	f.Add([]byte("dfsQ"))
	f.Fuzz(func(t *testing.T, b []byte) {
		s, err := decodeSetup(b)
		if err != nil {
			return
		}
		again, err := decodeSetup(s.encode())
		if err != nil || again != s {
			t.Fatalf("%+v round-trips to %+v, %v", s, again, err)
		}
	})
}

// Q6: any input is either rejected or decodes to notices that survive a round trip.
func FuzzNotices(f *testing.F) {
	f.Add(notice{kind: noticeRegion, key: 1, id: 2, addr: 3, size: 4}.append(nil))
	f.Add(notice{kind: noticeRevoked, id: 2}.append(notice{kind: noticeDiscarded, id: 9}.append(nil)))
	f.Fuzz(func(t *testing.T, b []byte) {
		var again []byte
		err := eachNotice(b, func(n notice) error {
			if n.addr+n.size < n.addr {
				t.Fatalf("accepted an overflowing region of %d bytes at %#x", n.size, n.addr)
			}
			again = n.append(again)
			return nil
		})
		if err == nil && !bytes.Equal(b, again) {
			t.Fatal("notices changed in a round trip")
		}
	})
}

// Q6: storeWords never writes outside the announced region.
func FuzzWords(f *testing.F) {
	words := func(id, off uint64, b string) []byte {
		return append(binary.LittleEndian.AppendUint64(binary.LittleEndian.AppendUint64(nil, id), off), b...)
	}
	f.Add(words(7, 8, "12345678"))
	f.Add(words(7, 64, "12345678"))
	f.Add(words(7, 1<<63, "12345678"))
	f.Add(words(7, 60, "12345678"))
	f.Add(words(8, 0, "12345678"))
	f.Add(words(7, 0, "1234"))
	f.Fuzz(func(t *testing.T, b []byte) {
		mem := fabric.Alloc(192)
		l := &link{localRegions: map[fabric.RegionID]*localRegion{7: {mem: mem[64:128]}}}
		want := make([]byte, 192)
		if l.storeWords(b) == nil {
			copy(want[64+binary.LittleEndian.Uint64(b[8:]):], b[wordsHeaderSize:])
		}
		if !bytes.Equal(mem, want) {
			t.Fatalf("memory is %x, want %x", mem, want)
		}
	})
}

// An adapter is selected by name, then by the node's address, then by order.
func TestSelectPort(t *testing.T) {
	root := fstest.MapFS{}
	add := func(name, gid string, card bool) {
		top := "sys/class/infiniband/" + name + "/"
		if card {
			root[top+"device/vendor"] = &fstest.MapFile{}
		}
		root[top+"ports/1/state"] = &fstest.MapFile{Data: []byte("4: ACTIVE\n")}
		root[top+"ports/1/gids/0"] = &fstest.MapFile{Data: []byte("fe80:0000:0000:0000:908f:5aff:feec:b9f7\n")}
		root[top+"ports/1/gids/1"] = &fstest.MapFile{Data: []byte(gid + "\n")}
		root[top+"ports/1/gids/2"] = &fstest.MapFile{Data: []byte("0000:0000:0000:0000:0000:0000:0000:0000\n")}
		for _, i := range "012" {
			root[top+"ports/1/gid_attrs/types/"+string(i)] = &fstest.MapFile{Data: []byte("RoCE v2\n")}
		}
	}
	add("card0", "0000:0000:0000:0000:0000:ffff:0a00:0001", true)
	add("card1", "0000:0000:0000:0000:0000:ffff:7f00:0001", true)
	add("soft0", "0000:0000:0000:0000:0000:ffff:0a00:0003", false)
	all := []string{"card0", "card1", "soft0"}
	for _, c := range []struct {
		found   []string
		device  string
		want    string
		ordered bool
	}{
		{all, "", "card1", true},
		{all, "card0", "card0", true},
		{all[:1], "", "card0", true},
		{all, "soft0", "soft0", false},
		{all[2:], "", "soft0", false},
		{nil, "", "", false},
		{all, "card9", "", false},
	} {
		p, err := selectPort(c.found, Config{Device: c.device, TCP: idleTCPConfig(t)}, root)
		if p.device != c.want || p.ordered != c.ordered || (err == nil) != (c.want != "") {
			t.Errorf("found %v, configured %q: got %+v, %v", c.found, c.device, p, err)
		}
		if err == nil && p.gidIndex != 1 {
			t.Errorf("GID index %d on %s, want 1", p.gidIndex, p.device)
		}
	}
	wildcard, err := net.Listen("tcp", ":0")
	if err != nil {
		t.Fatal(err)
	}
	defer wildcard.Close()
	advertising := Config{TCP: tcp.Config{Listener: wildcard}, Advertised: net.IPv4(127, 0, 0, 1)}
	if p, err := selectPort(all, advertising, root); err != nil || p.device != "card1" {
		t.Errorf("with an advertised address: %+v, %v", p, err)
	}
	top := "sys/class/infiniband/card0/"
	root[top+"ports/1/link_layer"] = &fstest.MapFile{Data: []byte("InfiniBand\n")}
	root[top+"ports/1/gid_attrs/types/1"] = &fstest.MapFile{Data: []byte("IB/RoCE v1\n")}
	if p, err := selectPort(all[:1], Config{TCP: idleTCPConfig(t)}, root); err != nil || p.gidIndex != 1 || p.iwarp {
		t.Errorf("InfiniBand: %+v, %v", p, err)
	}
	root[top+"node_type"] = &fstest.MapFile{Data: []byte("4: RNIC\n")}
	if p, err := selectPort(all[:1], Config{TCP: idleTCPConfig(t)}, root); err != nil || !p.iwarp || p.ordered {
		t.Errorf("Q3: iWARP: %+v, %v", p, err)
	}
}
