package memetcd

import (
	"cmp"
	"context"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
)

// The limits of the store's etcd member.
const (
	maxRequestBytes = 1 << 20
	maxOperations   = 128
)

// kvClient implements etcd's KV service.
type kvClient struct {
	pb.KVClient
	server *Server
}

func (c kvClient) Range(ctx context.Context, req *pb.RangeRequest, _ ...grpc.CallOption) (*pb.RangeResponse, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	s := c.server
	s.mu.Lock()
	defer s.mu.Unlock()
	if req.GetRevision() != 0 { // old values count as compacted
		if changes, err := s.eventsAfter(req.GetRevision(), keyRange{string(req.GetKey()), string(req.GetRangeEnd())}); err != nil || len(changes) > 0 {
			return nil, rpctypes.ErrGRPCCompacted
		}
	}
	return s.read(req), nil
}

func (c kvClient) Put(ctx context.Context, req *pb.PutRequest, _ ...grpc.CallOption) (*pb.PutResponse, error) {
	resp, err := c.Txn(ctx, &pb.TxnRequest{Success: []*pb.RequestOp{{Request: &pb.RequestOp_RequestPut{RequestPut: req}}}})
	return &pb.PutResponse{Header: resp.GetHeader()}, err
}

func (c kvClient) Txn(ctx context.Context, req *pb.TxnRequest, _ ...grpc.CallOption) (*pb.TxnResponse, error) {
	keys := writtenKeys(req.GetSuccess())
	switch {
	case ctx.Err() != nil:
		return nil, ctx.Err()
	case max(len(req.GetCompare()), len(req.GetSuccess()), len(req.GetFailure())) > maxOperations:
		return nil, rpctypes.ErrGRPCTooManyOps
	case writesKeyTwice(req.GetSuccess()):
		return nil, rpctypes.ErrGRPCDuplicateKey
	case proto.Size(req) > maxRequestBytes:
		return nil, rpctypes.ErrGRPCRequestTooLarge
	}
	s := c.server
	s.mu.Lock()
	intercept := s.intercept
	s.mu.Unlock()
	if intercept == nil || len(keys) == 0 {
		return s.transact(req)
	}
	var resp *pb.TxnResponse
	var err error
	if injected := intercept(keys, func() { resp, err = s.transact(req) }); injected != nil {
		return nil, injected
	}
	return resp, err
}

func writtenKeys(ops []*pb.RequestOp) (keys []string) {
	for _, op := range ops {
		if key := cmp.Or(string(op.GetRequestPut().GetKey()), string(op.GetRequestDeleteRange().GetKey())); key != "" {
			keys = append(keys, key)
		}
	}
	return keys
}

// writesKeyTwice reports whether a key is put, and also put or deleted by another operation.
func writesKeyTwice(ops []*pb.RequestOp) bool {
	return slices.ContainsFunc(ops, func(op *pb.RequestOp) bool {
		key := string(op.GetRequestPut().GetKey())
		return key != "" && slices.ContainsFunc(ops, func(other *pb.RequestOp) bool {
			del := other.GetRequestDeleteRange()
			return other != op && (string(other.GetRequestPut().GetKey()) == key || keyRange{string(del.GetKey()), string(del.GetRangeEnd())}.contains(key))
		})
	})
}

func (s *Server) transact(req *pb.TxnRequest) (*pb.TxnResponse, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	resp, ops := &pb.TxnResponse{Succeeded: !slices.ContainsFunc(req.GetCompare(), s.violates)}, req.GetFailure()
	if resp.GetSucceeded() {
		ops = req.GetSuccess()
	}
	for _, op := range ops {
		if id := clientv3.LeaseID(op.GetRequestPut().GetLease()); id != clientv3.NoLease && s.leases[id] == nil {
			return nil, rpctypes.ErrGRPCLeaseNotFound
		}
	}
	var events []*mvccpb.Event
	for _, op := range ops {
		result := &pb.ResponseOp{}
		switch r := op.GetRequest().(type) {
		case *pb.RequestOp_RequestRange:
			result.Response = &pb.ResponseOp_ResponseRange{ResponseRange: s.read(r.RequestRange)}
		case *pb.RequestOp_RequestPut:
			events = append(events, s.put(r.RequestPut))
		case *pb.RequestOp_RequestDeleteRange:
			events = append(events, s.remove(s.keysIn(r.RequestDeleteRange.GetKey(), r.RequestDeleteRange.GetRangeEnd()))...)
		default:
			panic("memetcd: nested transactions are not implemented")
		}
		resp.Responses = append(resp.Responses, result)
	}
	s.publish(events)
	resp.Header = &pb.ResponseHeader{Revision: s.revision}
	return resp, nil
}

// violates reports whether a condition is false for a key of its range. A missing key has the revisions 0. It requires mu.
func (s *Server) violates(c *pb.Compare) bool {
	keys := s.keysIn(c.GetKey(), c.GetRangeEnd())
	if len(keys) == 0 {
		keys = []string{""}
	}
	return slices.ContainsFunc(keys, func(key string) bool {
		order := cmp.Compare(s.values[key].GetModRevision(), c.GetModRevision())
		if c.GetTarget() == pb.Compare_CREATE {
			order = cmp.Compare(s.values[key].GetCreateRevision(), c.GetCreateRevision())
		} else if c.GetTarget() != pb.Compare_MOD {
			panic("memetcd: only revisions can be compared")
		}
		return !map[pb.Compare_CompareResult]bool{
			pb.Compare_EQUAL: order == 0, pb.Compare_NOT_EQUAL: order != 0, pb.Compare_GREATER: order > 0, pb.Compare_LESS: order < 0,
		}[c.GetResult()]
	})
}

// read returns a range, sorted by key. It requires mu.
func (s *Server) read(req *pb.RangeRequest) *pb.RangeResponse {
	keys := s.keysIn(req.GetKey(), req.GetRangeEnd())
	resp := &pb.RangeResponse{Header: &pb.ResponseHeader{Revision: s.revision}, Count: int64(len(keys))}
	if req.GetCountOnly() {
		return resp
	}
	if req.GetSortOrder() == pb.RangeRequest_DESCEND {
		keys = slices.Clone(keys)
		slices.Reverse(keys)
	}
	if limit := req.GetLimit(); limit > 0 && resp.GetCount() > limit {
		keys, resp.More = keys[:limit], true
	}
	for _, key := range keys {
		resp.Kvs = append(resp.Kvs, s.values[key])
	}
	return resp
}
