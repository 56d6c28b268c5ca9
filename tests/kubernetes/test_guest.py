"""The guest is as strict as the other tests assume."""

import pytest
from virtual_cluster import VirtualCluster


def test_the_cluster_refuses_a_pod_that_is_not_restricted(cluster: VirtualCluster):
    with pytest.raises(AssertionError, match='violates PodSecurity "restricted'):
        cluster.kubectl("run", "plain", "--image=registry.example.org/pause:1")
