package identity

import (
	"context"
	"crypto/tls"
	"net"

	"dfs/internal/leaf/ids"
)

// An Inquiry asks a node for the charters of its cluster. A node that has missed a rotation adds its ID
// and an offer, to get the key as well.
type Inquiry struct {
	Node  ids.NodeID
	Offer Offer
}

// An InquiryReply answers an Inquiry.
type InquiryReply struct {
	Charters []Charter
	Sealed   []byte // see Ring.Grant
	Refusal  string // why Sealed is nil
}

// MaxInquiryReply is the size limit of an encoded InquiryReply in bytes.
const MaxInquiryReply = 2 << 20

// DialKeys performs the TLS handshake on nc for an Inquiry. It authenticates neither end, because they
// may share no authority. The messages carry their own signatures.
func DialKeys(ctx context.Context, nc net.Conn) (net.Conn, error) {
	tc := tls.Client(nc, &tls.Config{
		MinVersion: tls.VersionTLS13, InsecureSkipVerify: true, NextProtos: []string{keysProtocol},
	})
	return tc, tc.HandshakeContext(ctx)
}

// IsKeysConn reports whether a connection returned by Secure carries an Inquiry.
func IsKeysConn(nc net.Conn) bool { return protocol(nc) == keysProtocol }
