package group

// This file implements online migration between the protocols. A classic group of consumers is upgraded by the first
// ConsumerGroupHeartbeat that joins it, and is downgraded when the last member that uses the consumer protocol leaves.
// The offsets stay in the Group throughout.

// Upgrade returns a consumer group with the same members and assignments. Its first records replace the classic
// group's. g is unchanged until they are durable; the caller then calls FinishUpgrade.
func (g *Group) Upgrade(now int64, s ConsumerSettings) (*ConsumerGroup, *Rejection) {
	c := NewConsumerGroup(g.id, s)
	// The classic record is deleted in the same batch that creates the consumer group, so a replay never finds both.
	if g.protocolType != "" || g.generation > 0 {
		c.unwritten = append(c.unwritten, Record{Key: Key{Kind: MetadataKey, Group: g.id}})
	}
	// An empty group has no members to convert, so neither the migration policy nor the protocol type applies.
	if len(g.members) == 0 {
		return c, nil
	}
	switch {
	case !s.AllowUpgrade:
		return nil, reject(GroupIDNotFound,
			"group %s uses the classic protocol, and group.consumer.migration.policy does not allow an upgrade", g.id)
	case g.protocolType != consumerType:
		return nil, reject(GroupIDNotFound,
			"group %s is a classic group with protocol type %q, not a group of consumers", g.id, g.protocolType)
	case len(g.members) > s.MaxSize:
		return nil, reject(GroupIDNotFound, "group %s has %d members, more than group.consumer.max.size", g.id,
			len(g.members))
	}
	// The group may not have completed its first generation, and member epoch 0 would mean joining.
	epoch := max(g.generation, firstEpoch)
	// Each member keeps what it owns, as both its current and its target assignment, so the conversion itself moves no
	// partition.
	for _, m := range g.members {
		metadata, owned, err := g.convertMember(m, s.Topics)
		if err != nil {
			return nil, err
		}
		assigned := owned.toEpochMap()
		for p := range assigned {
			assigned[p] = epoch
		}
		c.putRecord(ConsumerMemberKey, m.id, metadata)
		c.putRecord(TargetMemberKey, m.id, owned)
		c.putRecord(CurrentAssignmentKey, m.id, &CurrentAssignment{
			Epoch: epoch, PreviousEpoch: epoch, State: MemberStable, Assigned: newAssignment(assigned, true),
		})
	}
	c.putRecord(ConsumerEpochKey, "", &ConsumerEpoch{Epoch: epoch, Hash: c.metadataHash()})
	c.putRecord(TargetEpochKey, "", &TargetEpoch{Epoch: epoch})
	c.ResumeSessions(now)
	return c, nil
}

// convertMember decodes the subscription and the assignment of a classic member.
func (g *Group) convertMember(m *member, topics Topics) (*ConsumerMember, Assignment, *Rejection) {
	metadata := m.metadata(g.protocol)
	// The member is not part of a generation yet.
	if metadata == nil && len(m.protocols) > 0 {
		metadata = m.protocols[0].Metadata
	}
	s, readable := parseSubscription(metadata)
	named, custom, ok := parseAssignment(m.assignment)
	switch {
	case !readable || !ok:
		return nil, nil, reject(GroupIDNotFound,
			"group %s uses the classic protocol, and the subscription or assignment of member %s cannot be parsed",
			g.id, m.id)
	case custom:
		return nil, nil, reject(GroupIDNotFound, "group %s uses the classic protocol with a custom assignor, whose "+
			"data would be lost: switch to one of Kafka's assignors first", g.id)
	}
	return &ConsumerMember{InstanceID: m.instance, RackID: s.rack, ClientID: m.clientID, ClientHost: m.clientHost,
			Topics:           sortedUnique(s.topics),
			RebalanceTimeout: int32(m.rebalanceTimeout),
			Classic:          &ClassicMember{SessionTimeout: int32(m.sessionTimeout), Protocols: m.protocols}},
		topics.resolveAssignment(named), nil
}

// FinishUpgrade resets the classic group and keeps only its offsets. Waiting members get a response that makes them
// rejoin.
func (g *Group) FinishUpgrade(now int64) Effects {
	for _, m := range g.members {
		g.replyToJoin(m, JoinResult{Code: RebalanceInProgress, Generation: -1, MemberID: m.id})
		g.replyToSync(m, SyncResult{Code: RebalanceInProgress})
	}
	fresh := New(g.id, now, g.settings)
	fresh.effects = g.effects
	// The ticket counter is kept, so that a late result of an old write cannot be taken for that of a new one.
	fresh.offsets, fresh.lastTicket = g.offsets, g.lastTicket
	*g = *fresh
	return g.takeEffects()
}

// IsPersisting reports whether group metadata is being written, so that the responses to some members are still open.
func (g *Group) IsPersisting() bool { return len(g.pendingWrites) > 0 }

// FinishDowngrade replaces the group's state with that of a downgraded consumer group. It keeps the offsets.
func (g *Group) FinishDowngrade(now int64, from *Group) Effects {
	offsets, ticket := g.offsets, g.lastTicket
	*g = *from
	g.offsets, g.lastTicket = offsets, ticket
	if len(g.members) > 0 {
		g.ResumeSessions(now)
	}
	if len(g.members) > 0 && !from.keepsAssignment {
		// The members may not have reached their targets. A rebalance gives them a consistent classic assignment.
		g.rebalance(now, Cause{Reason: Downgraded})
	}
	return g.takeEffects()
}

// canDowngrade reports whether only classic members remain and the settings allow a classic group of them.
func (g *ConsumerGroup) canDowngrade() bool {
	if g.Empty() || !g.settings.AllowDowngrade || len(g.members) > g.settings.Classic.MaxSize {
		return false
	}
	for _, m := range g.members {
		if m.metadata.Classic == nil {
			return false
		}
	}
	return true
}

// downgrade deletes the group's records and writes the record of a classic group with the same members.
func (g *ConsumerGroup) downgrade(now int64) {
	c := New(g.id, now, g.settings.Classic)
	// The generation continues from the group epoch, so it is not lower than any member's epoch.
	c.state, c.generation, c.protocolType = Stable, g.Epoch(), consumerType
	for _, id := range g.memberIDs() {
		m := g.members[id]
		c.members = append(c.members, &member{id: id, instance: m.metadata.InstanceID, clientID: m.metadata.ClientID,
			clientHost:       m.metadata.ClientHost,
			rebalanceTimeout: int64(m.metadata.RebalanceTimeout),
			sessionTimeout:   int64(m.metadata.Classic.SessionTimeout), protocols: m.metadata.Classic.Protocols})
		if m.metadata.InstanceID != "" {
			c.static[m.metadata.InstanceID] = id
		}
	}
	c.leader, c.protocol = c.members[0].id, c.selectProtocol()
	for _, m := range c.members {
		m.assignment = g.settings.Topics.encodeAssignment(m.metadata(c.protocol), g.members[m.id].target)
	}
	c.computeSubscribedTopics()
	// The tombstones and the classic record form one batch, so the downgrade is atomic. A key has at most one of Member
	// and Regex.
	for _, r := range g.Tombstones() {
		k := r.Key
		g.putRecord(k.Kind, k.Member+k.Regex, nil)
	}
	g.unwritten = append(g.unwritten, Record{Key: Key{Kind: MetadataKey, Group: g.id}, Value: c.Metadata()})
	g.downgraded = c
}

// DowngradeEmpty deletes an empty group, so that a classic member can use its name.
func (g *ConsumerGroup) DowngradeEmpty(now int64) {
	for _, r := range g.Tombstones() {
		g.putRecord(r.Key.Kind, r.Key.Member+r.Key.Regex, nil)
	}
	g.downgraded = New(g.id, now, g.settings.Classic)
}
