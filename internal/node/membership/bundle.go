package membership

import (
	"context"
	"net"

	"dfs/internal/api/control"
	"dfs/internal/identity"
	"dfs/internal/leaf/ids"
	"dfs/internal/rpc"
)

// diagnoseMethod is control.Diagnose for the administrator of another node, who has that node's keys.
const diagnoseMethod rpc.Method[control.DiagnosisRequest, control.Diagnosis] = "diagnose"

// A DiagnoseFunc handles control.Diagnose.
type DiagnoseFunc func(context.Context, control.DiagnosisRequest) (control.Diagnosis, error)

// ServeDiagnosis lets the other members call fn. It must precede Connect.
func (m *Manager) ServeDiagnosis(fn DiagnoseFunc) {
	if !m.standalone() {
		m.admission.diagnose = fn
	}
}

// handleDiagnosis adds the handler for the requests of node id to mux.
func (a *admission) handleDiagnosis(mux rpc.Mux, id ids.NodeID) {
	if a.diagnose == nil {
		return
	}
	diagnoseMethod.Handle(mux, func(ctx context.Context, req control.DiagnosisRequest) (control.Diagnosis, error) {
		if err := a.checkMembership(ctx, id); err != nil { // a removed node still has a valid certificate
			return control.Diagnosis{}, err
		}
		return a.diagnose(ctx, req)
	})
}

// Diagnose asks a node for its part of a debug bundle, in the name of the member that owns creds. It needs no quorum,
// and no data format in common with that node.
func Diagnose(
	ctx context.Context, creds *identity.Credentials, id ids.NodeID, address string, req control.DiagnosisRequest,
) (d control.Diagnosis, err error) {
	err = withPeer(ctx, creds, id, address, func(ctx context.Context, nc net.Conn) (err error) {
		d, err = diagnoseMethod.Call(ctx, rpc.Over(nc, control.MaxResponse), req)
		return err
	})
	return d, err
}
