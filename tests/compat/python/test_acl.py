"""Drives an agent with python-nomad. NOMAD_ADDR names one that has ACLs and is not bootstrapped yet."""

import os
import time
import unittest

import nomad
from nomad.api import exceptions


def connect(token=None):
    return nomad.Nomad(address=os.environ["NOMAD_ADDR"], token=token, timeout=60)


def wait_for(description, probe):
    deadline = time.monotonic() + 300
    while time.monotonic() < deadline:
        try:
            if found := probe():
                return found
        except exceptions.BaseNomadException:
            pass
        time.sleep(0.05)
    raise TimeoutError(description)


class Acl(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.root = connect(connect().acl.generate_bootstrap()["SecretID"])

    def test_policies_and_tokens(self):
        acl = self.root.acl
        acl.create_policy("reader", {"Name": "reader", "Rules": 'node { policy = "read" }'})
        acl.update_policy("reader", {"Name": "reader", "Rules": 'namespace "default" { policy = "read" }'})
        self.assertIn("namespace", acl.get_policy("reader")["Rules"])
        self.assertIn("reader", [policy["Name"] for policy in acl.get_policies()])
        token = acl.create_token({"Name": "a", "Type": "client", "Policies": ["reader"]})
        accessor = token["AccessorID"]
        acl.update_token(accessor, {**token, "Name": "b"})
        self.assertEqual(acl.get_token(accessor)["Name"], "b")
        self.assertNotIn(token["SecretID"], str(acl.get_tokens()))
        reader = connect(token["SecretID"])
        self.assertEqual(reader.acl.get_self_token()["AccessorID"], accessor)
        self.assertIsInstance(reader.jobs.get_jobs(), list)
        self.assertRaises(exceptions.URLNotAuthorizedNomadException, reader.nodes.get_nodes)
        self.assertTrue(acl.delete_token(accessor))
        self.assertRaises(exceptions.URLNotAuthorizedNomadException, reader.jobs.get_jobs)
        self.assertTrue(acl.delete_policy("reader"))

    def test_variables(self):
        variable = self.root.variable
        created = variable.create_variable("py/db", {"Items": {"user": "a"}})
        with self.assertRaises(exceptions.VariableConflict):
            variable.create_variable("py/db", {"Items": {"user": "b"}}, cas=created["ModifyIndex"] + 1)
        self.assertEqual(variable.get_variable("py/db")["Items"], {"user": "a"})
        self.assertEqual([found["Path"] for found in self.root.variables.get_variables("py/")], ["py/db"])
        variable.delete_variable("py/db", cas=created["ModifyIndex"])
        self.assertRaises(exceptions.URLNotFoundNomadException, variable.get_variable, "py/db")

    def test_a_workload_identity_reads_only_its_own_variables(self):
        for job in ["holder", "other"]:
            self.root.variable.create_variable(f"nomad/jobs/{job}", {"Items": {"k": job}})
        config = {"command": "/bin/sh", "args": ["-c", "echo $NOMAD_TOKEN > local/identity; exec sleep 3600"]}
        task = {"Name": "t", "Driver": "raw_exec", "Config": config, "Identity": {"Env": True}}
        self.root.job.register_job("holder", {"Job": {"ID": "holder", "TaskGroups": [{"Name": "g", "Tasks": [task]}]}})
        allocation = wait_for("an allocation", lambda: self.root.job.get_allocations("holder"))[0]["ID"]
        jwt = wait_for("the identity", lambda: self.root.client.cat.read_file(allocation, path="t/local/identity").strip())
        variable = connect(jwt).variable
        self.assertEqual(variable.get_variable("nomad/jobs/holder")["Items"], {"k": "holder"})
        self.assertRaises(exceptions.URLNotAuthorizedNomadException, variable.get_variable, "nomad/jobs/other")
