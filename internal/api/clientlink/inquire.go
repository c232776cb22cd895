package clientlink

import (
	"context"
	"net"

	"dfs/internal/identity"
	"dfs/internal/rpc"
)

// InquireMethod is the only request on a connection from identity.DialKeys.
const InquireMethod rpc.Method[identity.Inquiry, identity.InquiryReply] = "inquire"

// Inquire asks a node about its keys over a new connection, which it closes. Nodes that have missed a
// rotation use it as clients do. Anybody may have sent the reply.
func Inquire(ctx context.Context, nc net.Conn, q identity.Inquiry) (identity.InquiryReply, error) {
	defer nc.Close()
	secured, err := identity.DialKeys(ctx, nc)
	if err != nil {
		return identity.InquiryReply{}, err
	}
	return InquireMethod.Call(ctx, rpc.Over(secured, identity.MaxInquiryReply), q)
}
