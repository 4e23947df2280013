package membership

import (
	"context"

	"chronik.dev/chronik/broker/config"
	"chronik.dev/chronik/broker/startup"
)

// CompareWithMembers compares the settings of a broker that remembers none with those of the brokers that respond at
// the addresses. As a leader it would apply them to the records of the whole cluster. The result is the mildest one,
// because a change of the settings reaches the members one by one.
func (m *Manager) CompareWithMembers(ctx context.Context, addresses []string) (mildest config.Weakening, _ error) {
	if last, _ := config.ReadLastStart(m.FS, m.Dir.Path()); last != nil || m.Static.Ignored.HasOnlyRole("controller") {
		return mildest, nil
	}
	judge := func(w config.Weakening) startup.Result {
		return startup.Decide(startup.Evidence{Drops: w.Drops, DeletesAtOnce: true}).Result
	}
	isFirst := true
	for _, p := range m.QueryIdentities(ctx, addresses, m.PeerServer.TLS) {
		isMember := p.Err == nil && p.ClusterID == m.ClusterID() && p.NodeID != m.NodeID
		if !isMember || p.Cluster == nil || len(p.Cluster.Safeguards) == 0 {
			continue
		}
		w, err := m.Static.CompareWithMember(p.NodeID, p.Cluster.Safeguards)
		if err != nil {
			return mildest, err
		}
		if isFirst || judge(w) < judge(mildest) {
			mildest = w
		}
		isFirst = false
	}
	return mildest, nil
}

// checkSafeguards refuses a broker that would open the access to the cluster that it joins.
func (m *Manager) checkSafeguards(ctx context.Context, addresses []string) error {
	w, err := m.CompareWithMembers(ctx, addresses)
	if err == nil {
		_, err = startup.JudgeSettings(w, "")
	}
	return err
}
