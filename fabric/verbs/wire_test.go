package verbs

import (
	"bytes"
	"encoding/binary"
	"net"
	"testing"
	"testing/fstest"

	"dfs/fabric"
	"dfs/fabric/tcp"
	"dfs/ids"
)

// w0 is a configuration of TCP for a node that is never started.
func w0(t *testing.T) tcp.Config {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = l.Close() })
	return tcp.Config{Self: 1, Listener: l, Peers: map[ids.NodeID]string{2: "127.0.0.1:1"}}
}

// Q6: what a peer says about a link is understood or refused, and nothing else.
func FuzzSaying(f *testing.F) {
	f.Add(saying{kind: sayOffer, yes: true, end: endpoint{number: 17, mtu: 3, gid: [16]byte{1}}, receives: 64, chunk: 4096}.encode())
	f.Add(saying{kind: sayResult, reason: "no"}.encode())
	f.Add([]byte("dfsQ"))
	f.Fuzz(func(t *testing.T, b []byte) {
		s, err := decodeSaying(b)
		if err != nil {
			return
		}
		again, err := decodeSaying(s.encode())
		if err != nil || again != s {
			t.Fatalf("%+v is said as %+v, %v", s, again, err)
		}
	})
}

// Q6: notes likewise.
func FuzzNotes(f *testing.F) {
	f.Add(note{kind: noteRegion, key: 1, id: 2, addr: 3, size: 4}.append(nil))
	f.Add(note{kind: noteRevoked, id: 2}.append(note{kind: noteDiscarded, id: 9}.append(nil)))
	f.Fuzz(func(t *testing.T, b []byte) {
		var again []byte
		err := eachNote(b, func(n note) error {
			if n.addr+n.size < n.addr {
				t.Fatalf("a region of %d bytes at %#x", n.size, n.addr)
			}
			again = n.append(again)
			return nil
		})
		if err == nil && !bytes.Equal(b, again) {
			t.Fatal("notes are not what they were")
		}
	})
}

// Q6: words for the reader to store land where the peer may write, or nowhere.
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
		l := &link{mine: map[fabric.RegionID]*offered{7: {mem: mem[64:128]}}}
		want := make([]byte, 192)
		if l.storeWords(b) == nil {
			copy(want[64+binary.LittleEndian.Uint64(b[8:]):], b[wordsHead:])
		}
		if !bytes.Equal(mem, want) {
			t.Fatalf("memory is %x, want %x", mem, want)
		}
	})
}

// Adapters are chosen by name, by the address that the node listens on, or as the first that fits.
func TestChoose(t *testing.T) {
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
		{all, "", "card1", true}, {all, "card0", "card0", true}, {all[:1], "", "card0", true}, {all, "soft0", "soft0", false}, {all[2:], "", "soft0", false},
		{nil, "", "", false}, {all, "card9", "", false},
	} {
		p, err := choose(c.found, Config{Device: c.device, TCP: w0(t)}, root)
		if p.device != c.want || p.ordered != c.ordered || (err == nil) != (c.want != "") {
			t.Errorf("of %v, configured %q: %+v, %v", c.found, c.device, p, err)
		}
		if err == nil && p.gidIndex != 1 {
			t.Errorf("address %d of %s, want 1", p.gidIndex, p.device)
		}
	}
	wildcard, err := net.Listen("tcp", ":0")
	if err != nil {
		t.Fatal(err)
	}
	defer wildcard.Close()
	advertising := Config{TCP: tcp.Config{Listener: wildcard}, Advertised: net.IPv4(127, 0, 0, 1)}
	if p, err := choose(all, advertising, root); err != nil || p.device != "card1" {
		t.Errorf("with an advertised address: %+v, %v", p, err)
	}
	top := "sys/class/infiniband/card0/"
	root[top+"ports/1/link_layer"] = &fstest.MapFile{Data: []byte("InfiniBand\n")}
	root[top+"ports/1/gid_attrs/types/1"] = &fstest.MapFile{Data: []byte("IB/RoCE v1\n")}
	if p, err := choose(all[:1], Config{TCP: w0(t)}, root); err != nil || p.gidIndex != 1 || p.iwarp {
		t.Errorf("InfiniBand: %+v, %v", p, err)
	}
	root[top+"node_type"] = &fstest.MapFile{Data: []byte("4: RNIC\n")}
	if p, err := choose(all[:1], Config{TCP: w0(t)}, root); err != nil || !p.iwarp || p.ordered {
		t.Errorf("Q3: iWARP: %+v, %v", p, err)
	}
}
