package settings

import (
	"slices"
	"strconv"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"chronik.dev/chronik/broker/metadata/acl"
	"chronik.dev/chronik/client/kafkatext"
	"chronik.dev/chronik/client/session"
	"chronik.dev/chronik/internal/exit"
)

// Change is a change of settings that is about to be made.
type Change struct {
	Target      Target
	Set         []Pair
	Unset       []string
	DryRun, Yes bool
	Validate    func() error // asks the broker whether it would accept the change
}

// Alter sets and unsets keys of a target in one request. With validateOnly, the broker only checks the change.
func Alter(s *session.Session, target Target, set []Pair, unset []string, validateOnly bool) error {
	pairs := slices.Clone(set)
	var ops []kadm.AlterConfig
	for _, p := range set {
		ops = append(ops, kadm.AlterConfig{Op: kadm.SetConfig, Name: p.Key, Value: &p.Value})
	}
	for _, key := range unset {
		ops = append(ops, kadm.AlterConfig{Op: kadm.DeleteConfig, Name: key})
		pairs = append(pairs, Pair{Key: key})
	}
	if err := alterConfigs(s, target, ops, validateOnly); err != nil {
		return s.RequestError("change the settings of "+target.String(), SuggestKeys(err, target.Kind, pairs),
			target.requirement(acl.AlterConfigs))
	}
	return nil
}

func alterConfigs(s *session.Session, target Target, ops []kadm.AlterConfig, dryRun bool) error {
	var resp kadm.AlterConfigsResponses
	var err error
	switch {
	case target.Kind == Topic && dryRun:
		resp, err = s.Admin.ValidateAlterTopicConfigs(s.Ctx, ops, target.Name)
	case target.Kind == Topic:
		resp, err = s.Admin.AlterTopicConfigs(s.Ctx, ops, target.Name)
	case target.Kind == Group:
		return alterGroupConfigs(s, target.Name, ops, dryRun)
	default:
		var brokers []int32
		if target.Name != "" {
			id, perr := strconv.ParseInt(target.Name, 10, 32)
			if perr != nil {
				return exit.Usagef("%w", perr)
			}
			brokers = append(brokers, int32(id))
		}
		if dryRun {
			resp, err = s.Admin.ValidateAlterBrokerConfigs(s.Ctx, ops, brokers...)
		} else {
			resp, err = s.Admin.AlterBrokerConfigs(s.Ctx, ops, brokers...)
		}
	}
	if err != nil {
		return err
	}
	for _, r := range resp {
		if r.Err != nil {
			return session.BrokerError(r.Err, r.ErrMessage)
		}
	}
	return nil
}

// alterGroupConfigs is alterConfigs for a group, which kadm does not support.
func alterGroupConfigs(s *session.Session, name string, ops []kadm.AlterConfig, dryRun bool) error {
	r := kmsg.NewIncrementalAlterConfigsRequestResource()
	r.ResourceType, r.ResourceName = Group, name
	for _, op := range ops {
		c := kmsg.NewIncrementalAlterConfigsRequestResourceConfig()
		c.Name, c.Value, c.Op = op.Name, op.Value, kmsg.IncrementalAlterConfigOp(op.Op)
		r.Configs = append(r.Configs, c)
	}
	req := kmsg.NewPtrIncrementalAlterConfigsRequest()
	req.Resources, req.ValidateOnly = append(req.Resources, r), dryRun
	resp, err := req.RequestWith(s.Ctx, s.Client)
	if err != nil {
		return err
	}
	for _, r := range resp.Resources {
		if err := kerr.ErrorForCode(r.ErrorCode); err != nil {
			return session.BrokerError(err, kafkatext.OrEmpty(r.ErrorMessage))
		}
	}
	return nil
}
