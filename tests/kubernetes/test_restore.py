"""Follows docs/kubernetes-restore.md: a backup from the bucket is restored in another namespace."""

import re

from claviger_tests import read_block
from workstation import Workstation

PAGE = "docs/kubernetes-restore.md"
# IDs as OpenShift assigns them.
ASSIGNED_USER = dict(runAsUser=1000680000, runAsGroup=0, fsGroup=1000680000)


def test_a_restore_is_refused_until_the_old_nodes_are_gone(installed: Workstation):
    desk = installed
    desk.turn_on_backups()
    desk.write_values("restored.yaml", read_block(PAGE, "Start an empty node", "yaml"), podSecurityContext=ASSIGNED_USER)
    desk.follow(read_block(PAGE, "Start an empty node"))
    desk.wait_until("node 4 answers", lambda: desk.read_state(4, "restored") == "uninitialized")

    *loading, recover = read_block(PAGE, "Load the backup").splitlines()
    desk.follow("\n".join(loading))
    assert re.search("still answer|still runs|still has a leader", desk.refusal(recover))

    desk.remove_release()
    desk.sign_mandate(PAGE, desk.request_mandate(recover))
    desk.wait_until("the container restarts", lambda: desk.list_pods("restored")[4]["status"]["containerStatuses"][0]["restartCount"] == 1)
    desk.open_node(4, "restored")

    desk.wait_for_ready_nodes(4, namespace="restored")
    desk.assert_decrypts(4, "restored")
    desk.shell("claviger key rotate invoices")
