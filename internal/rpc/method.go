package rpc

import (
	"context"
	"io"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
)

// A Method is the name of a request whose argument is a Req and whose result is a Reply.
//
// Go compiles every method of a generic type again for each pair of types, in each package that uses
// the pair. There are over a hundred pairs, so this type and its wrappers keep their methods short.
type Method[Req, Reply any] string

// None is the argument or the result of a method that has none.
type None = struct{}

// A Transport delivers an encoded request to a server and returns the encoded reply. It returns soon
// after ctx ends.
type Transport func(ctx context.Context, request []byte) (reply []byte, _ error)

// Call makes a request through t. It fails with the error of t, with that of the handler (see
// Answered), or with errs.Invalid if the reply is malformed.
func (m Method[Req, Reply]) Call(ctx context.Context, t Transport, req Req) (Reply, error) {
	b, err := t(ctx, m.Request(req))
	if err != nil {
		return *new(Reply), err
	}
	return ParseReply[Reply](b)
}

// Request returns an encoded request.
func (m Method[Req, Reply]) Request(req Req) []byte { return encodeRequest(string(m), req) }

func encodeRequest(method string, req any) []byte { return Marshal(Request{method, Marshal(req)}) }

// Argument decodes the body of a request. It fails with errs.NotSupported if the request is for another
// method, and with errs.Invalid if it is malformed.
func (m Method[Req, Reply]) Argument(r Request) (Req, error) {
	if r.Method != string(m) {
		return *new(Req), errUnknown(r.Method)
	}
	return UnmarshalStrict[Req](r.Body)
}

// Receive reads the replies to a request from a byte stream, each of at most limit bytes. It passes
// those before the last one to part, and returns the last one. It stops at the first error of part.
// Its other errors are those of Read and Call.
func (m Method[Req, Reply]) Receive(r io.Reader, limit int, part func(Reply) error) (Reply, error) {
	for {
		b, err := Read(r, limit)
		if err != nil {
			return *new(Reply), err
		}
		body, more, err := parseReply[Reply](b)
		if !more {
			return body, err
		}
		if err := part(body); err != nil {
			return *new(Reply), err
		}
	}
}

// A Handler serves a request, and returns the arguments of Reply.
type Handler func(context.Context, Request) (any, error)

// A Mux holds the handlers of a server by the names of their methods. Once they have been added, it is
// safe for concurrent use.
type Mux map[string]Handler

// Handle adds the handler of the method to mux.
func (m Method[Req, Reply]) Handle(mux Mux, fn func(context.Context, Req) (Reply, error)) {
	mux[string(m)] = func(ctx context.Context, r Request) (any, error) {
		req, err := m.Argument(r)
		if err != nil {
			return nil, err
		}
		return fn(ctx, req)
	}
}

// Serve is the Handler that calls the handler of the request's method. It fails with
// errs.NotSupported if there is none.
func (mux Mux) Serve(ctx context.Context, r Request) (any, error) {
	if handler := mux[r.Method]; handler != nil {
		return handler(ctx, r)
	}
	return nil, errUnknown(r.Method)
}

// ServeMessage is like Serve for an encoded request.
func (mux Mux) ServeMessage(ctx context.Context, request []byte) (any, error) {
	r, err := ParseRequest(request)
	if err != nil {
		return nil, err
	}
	return mux.Serve(ctx, r)
}

func errUnknown(method string) error {
	return hint.Add(errs.New(errs.NotSupported, "the request %q is not supported", method), versionHint)
}
