package service

import (
	"bytes"
	"errors"
	"io"
)

// In MariaDB's protocol, the server's greeting offers TLS, and the client asks for it with a packet of
// its own before it logs in. The server sees neither, so the proxy adjusts the packets of the login.
// A packet is its size (3 bytes, little-endian), a sequence number and a payload. See "Connection
// Phase" in MariaDB's documentation of the protocol.

const (
	packetHeader = 4
	maxLogin     = 1 << 20 // bytes in a packet of the login
	sslBit       = 0x08    // CLIENT_SSL, in the second byte of the capabilities
	okPacket     = 0x00
	errPacket    = 0xff
)

// refusal is the error ER_SECURE_TRANSPORT_REQUIRED.
const refusal = "\xff\x57\x0c#08004This service accepts only connections that use TLS"

func readPacket(r io.Reader) ([]byte, error) {
	p := make([]byte, packetHeader)
	if _, err := io.ReadFull(r, p); err != nil {
		return nil, err
	}
	size := int(p[0]) | int(p[1])<<8 | int(p[2])<<16
	if size > maxLogin {
		return nil, errors.New("the packet is too large for a login")
	}
	p = append(p, make([]byte, size)...)
	_, err := io.ReadFull(r, p[packetHeader:])
	return p, err
}

// offerTLS passes the greeting to the client, and waits until that asks for TLS.
func offerTLS(client io.ReadWriter, server io.Reader) error {
	greeting, err := readPacket(server)
	if err != nil {
		return err
	}
	// The version ends with a zero. The connection's number, 8 bytes of the challenge and a filler follow.
	_, rest, _ := bytes.Cut(greeting[packetHeader:], []byte{0})
	if len(rest) < 15 || greeting[packetHeader] == errPacket { // such as too many connections
		client.Write(greeting)
		return io.EOF
	}
	rest[14] |= sslBit
	if _, err := client.Write(greeting); err != nil {
		return err
	}
	request, err := readPacket(client)
	if err == nil && (len(request) < packetHeader+2 || request[packetHeader+1]&sslBit == 0) {
		client.Write(append([]byte{byte(len(refusal)), 0, 0, 2}, refusal...))
		return errors.New("the client has not asked for TLS")
	}
	return err
}

// renumber passes on the packets of the login in one direction, and adds delta to their sequence
// numbers: -1 for those of the client, and +1 for those of the server. The caller passes on the rest.
func renumber(to io.Writer, from io.Reader, delta int) {
	for first := true; ; first = false {
		var header [packetHeader]byte
		if _, err := io.ReadFull(from, header[:]); err != nil {
			return
		}
		if header[3] == 0 { // the first command
			to.Write(header[:])
			return
		}
		p, err := readPacket(io.MultiReader(bytes.NewReader(header[:]), from))
		if err != nil {
			return
		}
		p[3] += byte(delta)
		if first && delta < 0 && len(p) >= packetHeader+2 {
			p[packetHeader+1] &^= sslBit
		}
		last := delta > 0 && len(p) > packetHeader && (p[packetHeader] == okPacket || p[packetHeader] == errPacket)
		if _, err := to.Write(p); err != nil || last {
			return
		}
	}
}
