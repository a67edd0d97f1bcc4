"""End users, masks, quotas and migrations in a cluster of three voters and a read replica.

    python -m end_users.cluster --ndb PATH [--faults 12] [--seed N] [--short]

A model says which provider, token, mask, grant, budget and quota are in force. End users must find exactly these over
every way in and through every node: after each change, after each fault, and in a restored backup. Two of the nodes
begin with a snapshot. `ndb migrate up` runs while the leader is killed.

The last line says "end_users: N passed N failed".
"""
