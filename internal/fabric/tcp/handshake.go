package tcp

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
)

// Handshake message kinds.
const (
	msgHello   = 1
	msgRefusal = 2
	msgReady   = 3
)

const (
	handshakeMagic      = "dfsF"
	handshakeFormat     = 1
	handshakeHeaderSize = 16
)

// handshakeMsg is a decoded handshake message. The package comment describes the encoding.
type handshakeMsg struct {
	kind     uint8
	from, to ids.NodeID
	body     []byte
}

// refusedError reports that a peer refused this node's connection.
type refusedError struct {
	peer   ids.NodeID
	reason string
}

func (r *refusedError) Error() string {
	return fmt.Sprintf("node %d refused this node: %s", r.peer, r.reason)
}
func (r *refusedError) Unwrap() error { return errs.AccessDenied }

func writeHandshake(w io.Writer, msg handshakeMsg) error {
	body := msg.body[:min(len(msg.body), MaxHello)]
	b := make([]byte, handshakeHeaderSize, handshakeHeaderSize+len(body))
	copy(b, handshakeMagic)
	b[4] = handshakeFormat
	b[5] = msg.kind
	binary.LittleEndian.PutUint16(b[6:], uint16(len(body)))
	binary.LittleEndian.PutUint32(b[8:], uint32(msg.from))
	binary.LittleEndian.PutUint32(b[12:], uint32(msg.to))
	_, err := w.Write(append(b, body...))
	return err
}

// readHandshake reads one message. On a format mismatch it returns the message along with the
// error, so that the caller can send a refusal.
func readHandshake(r io.Reader) (msg handshakeMsg, err error) {
	var b [handshakeHeaderSize]byte
	if _, err := io.ReadFull(r, b[:]); err != nil {
		return msg, fmt.Errorf("handshake: %w", err)
	}
	if string(b[:4]) != handshakeMagic {
		return msg, errs.New(errs.Corrupt, "handshake: the remote end does not use the dfs protocol")
	}
	msg.kind = b[5]
	msg.from = ids.NodeID(binary.LittleEndian.Uint32(b[8:]))
	msg.to = ids.NodeID(binary.LittleEndian.Uint32(b[12:]))
	msg.body = make([]byte, binary.LittleEndian.Uint16(b[6:]))
	if _, err := io.ReadFull(r, msg.body); err != nil {
		return msg, fmt.Errorf("handshake: %w", err)
	}
	if b[4] != handshakeFormat && msg.kind != msgRefusal {
		return msg, errs.New(errs.NotSupported,
			"handshake: node %d uses format %d, node %d uses format %d; run the same version on both",
			msg.from, b[4], msg.to, handshakeFormat)
	}
	return msg, nil
}

// clientHandshake performs the dialer's side of the handshake with peer.
func (f *Fabric) clientHandshake(nc net.Conn, peer ids.NodeID) error {
	if err := writeHandshake(nc, handshakeMsg{msgHello, f.cfg.Self, peer, f.cfg.Hello()}); err != nil {
		return fmt.Errorf("handshake: %w", err)
	}
	msg, err := readHandshake(nc)
	if refusedByTLS(err) {
		err = errs.Wrap(errs.AccessDenied, err, "node %d does not accept this node's certificate; see its log", peer)
	}
	if err == nil {
		err = f.checkHello(nc, msg, peer)
	}
	if err != nil {
		f.refuse(nc, msg.from, err)
		return err
	}
	return writeHandshake(nc, handshakeMsg{msgReady, f.cfg.Self, peer, nil})
}

// refusedByTLS reports whether err is a TLS alert from the remote end, which means that it rejected
// this node's certificate. The dialer sees the alert only on its first read.
func refusedByTLS(err error) bool {
	var op *net.OpError
	return errors.As(err, &op) && op.Op == "remote error"
}

// serverHandshake performs the acceptor's side of the handshake and returns the peer. On error, the
// peer is nil if the dialer is unknown.
func (f *Fabric) serverHandshake(nc net.Conn) (*peer, error) {
	msg, err := readHandshake(nc)
	p := f.peer(msg.from)
	switch {
	case err != nil:
	case p == nil:
		err = errs.New(errs.AccessDenied, "node %d does not know node %d: it never joined or was removed",
			f.cfg.Self, msg.from)
	case p.removed():
		err = errs.New(errs.AccessDenied, "node %d was removed from the cluster, according to node %d",
			msg.from, f.cfg.Self)
	case msg.from > f.cfg.Self:
		err = errs.New(errs.Invalid, "node %d must not dial node %d: the lower ID dials", msg.from, f.cfg.Self)
	default:
		err = f.checkHello(nc, msg, msg.from)
	}
	if err != nil {
		f.refuse(nc, msg.from, err)
		return p, err
	}
	if err := writeHandshake(nc, handshakeMsg{msgHello, f.cfg.Self, msg.from, f.cfg.Hello()}); err != nil {
		return p, fmt.Errorf("handshake: %w", err)
	}
	ready, err := readHandshake(nc)
	switch {
	case err != nil:
		return p, err
	case ready.kind == msgRefusal:
		return p, &refusedError{p.id, string(ready.body)}
	case ready.kind != msgReady || ready.from != msg.from:
		return p, errs.New(errs.Corrupt, "handshake: expected Ready from node %d", msg.from)
	}
	return p, nil
}

// checkHello verifies that msg is an acceptable Hello from peer to this node.
func (f *Fabric) checkHello(nc net.Conn, msg handshakeMsg, peer ids.NodeID) error {
	switch {
	case msg.kind == msgRefusal:
		return &refusedError{peer, string(msg.body)}
	case msg.kind != msgHello:
		return errs.New(errs.Corrupt, "handshake: expected Hello from node %d", msg.from)
	case msg.from != peer:
		return errs.New(errs.Invalid, "node %d answers at the address of node %d", msg.from, peer)
	case msg.to != f.cfg.Self:
		return errs.New(errs.Invalid, "node %d answers at the address of node %d", f.cfg.Self, msg.to)
	}
	if f.cfg.Identify != nil {
		authenticated, err := f.cfg.Identify(nc)
		if err != nil {
			return errs.Wrap(errs.AccessDenied, err, "authenticate node %d", peer)
		}
		if authenticated != peer {
			return errs.New(errs.AccessDenied, "node %d presented the certificate of node %d", peer, authenticated)
		}
	}
	return f.cfg.Check(peer, msg.body)
}

// refuse sends err to peer as a Refusal, unless the peer is unidentified or err is its own refusal.
// Write errors are ignored because the connection is about to be closed.
func (f *Fabric) refuse(nc net.Conn, peer ids.NodeID, err error) {
	if peer == 0 || isRefusal(err) {
		return
	}
	_ = writeHandshake(nc, handshakeMsg{msgRefusal, f.cfg.Self, peer, []byte(err.Error())})
}
